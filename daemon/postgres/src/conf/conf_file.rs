//! Reads and writes the `name = value` lines of PostgreSQL's configuration files.

use std::collections::BTreeMap;

use cluster_core::features::settings::literal;

/// The text of a file that sets these parameters.
pub fn render(parameters: &BTreeMap<String, String>) -> String {
    let line = |(name, value): (&String, &String)| format!("{name} = {}\n", literal::quote(value));
    parameters.iter().map(line).collect()
}

/// The parameters in a file written by initdb or ALTER SYSTEM, by lowercase name.
pub fn parse(text: &str) -> BTreeMap<String, String> {
    text.lines()
        .filter_map(|line| Some((name_of(line)?, value_of(line)?)))
        .collect()
}

/// The lowercase name of the parameter or directive on a line.
pub fn name_of(line: &str) -> Option<String> {
    let name = line.trim_start().split(|c| !is_in_name(c)).next()?;
    (!name.is_empty()).then(|| name.to_ascii_lowercase())
}

fn is_in_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || "_.".contains(c)
}

fn value_of(line: &str) -> Option<String> {
    let rest = line.trim_start().trim_start_matches(is_in_name);
    let rest = rest.trim_start_matches([' ', '\t', '=']);
    let Some(quoted) = rest.strip_prefix('\'') else {
        return rest.split([' ', '\t', '#']).next().map(str::to_owned);
    };
    let (mut value, mut chars) = (String::new(), quoted.chars());
    loop {
        match chars.next()? {
            '\\' => value.push(chars.next()?),
            '\'' if chars.next() != Some('\'') => return Some(value),
            c => value.push(c),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_survive_quoting_and_comments() {
        let parsed = parse("#a = 1\n B=2MB\t# x\nc 'it''s # \\\\' # y\nd = 'open\n");
        assert_eq!(render(&parsed), "b = '2MB'\nc = 'it''s # \\\\'\n");
    }
}
