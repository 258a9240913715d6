//! Reads settings that releases up to 0.4.0 stored in a form that is now refused.

const WEEKDAYS: [&str; 7] = ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"];
const MONTHS: [&str; 12] = [
    "JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC",
];
const DAY_OF_WEEK: usize = 4;

/// Rewrites a cron expression to what those releases took it for. They read a name as its number
/// in any field, and ignored empty list entries and misplaced text.
pub(crate) fn cron(text: &str) -> String {
    let mut text = text.to_uppercase().replace("-SUN", "-7");
    for (number, name) in (0..).zip(WEEKDAYS).chain((1..).zip(MONTHS)) {
        text = text.replace(name, &format!("{number}"));
    }
    let fields = text.split_whitespace().enumerate();
    let fields = fields.map(|(position, field)| match position {
        DAY_OF_WEEK => match field.strip_prefix('+') {
            Some(days) => format!("+{}", list(days, &["", "L"])),
            None => list(field, &["", "L"]),
        },
        _ => list(field, &[""]),
    });
    Vec::from_iter(fields).join(" ")
}

fn list(field: &str, ignored: &[&str]) -> String {
    let entries = field.split(',').filter(|entry| !ignored.contains(entry));
    let entries = entries.map(|entry| match entry.find(['W', '#', 'L']) {
        Some(at) if at > 0 && entry.ends_with('L') && !entry[at..].starts_with('W') => {
            format!("{}#L", &entry[..at])
        }
        _ => entry.split_inclusive('W').take(1).collect(),
    });
    let list = Vec::from_iter(entries).join(",");
    // An empty day field left the choice to the other one.
    if list.is_empty() {
        "*".to_owned()
    } else {
        list
    }
}
