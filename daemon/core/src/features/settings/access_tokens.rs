//! Splits lines of `pg_hba.conf` and `pg_ident.conf` as `next_token` in PostgreSQL's `hba.c` does.

/// The fields before the comment, each with its comma-separated tokens. Quotes are kept, because a
/// quoted keyword is a name.
pub fn fields(line: &str) -> Vec<Vec<&str>> {
    let mut fields: Vec<Vec<&str>> = Vec::new();
    let (mut is_quoted, mut continues_list) = (false, false);
    let mut rest = line;
    while !rest.is_empty() && !rest.starts_with('#') {
        let end = rest.find(|c| {
            is_quoted ^= c == '"';
            !is_quoted && matches!(c, ' ' | '\t' | '\r' | '\n' | ',' | '#')
        });
        let (token, after) = rest.split_at(end.unwrap_or(rest.len()));
        if token.is_empty() {
            rest = &after[1..];
            continue;
        }
        match fields.last_mut() {
            Some(field) if continues_list => field.push(token),
            _ => fields.push(vec![token]),
        }
        (continues_list, rest) = (after.starts_with(','), after);
    }
    fields
}

/// The text of a token. Within quotes, `""` stands for one quote.
pub fn unquote(token: &str) -> String {
    let last = token.matches('"').count();
    let parts = token.split('"').enumerate().map(|(at, part)| match part {
        "" if at.is_multiple_of(2) && (1..last).contains(&at) => "\"",
        _ => part,
    });
    parts.collect()
}

/// The [`fields`] without their quotes.
pub fn words(line: &str) -> Vec<String> {
    let word = |field: Vec<&str>| unquote(&field.join(","));
    fields(line).into_iter().map(word).collect()
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::any;
    use proptest::sample::select;

    use super::*;
    use crate::mutation::check;

    #[test]
    fn only_a_comma_directly_after_a_token_continues_a_list() {
        assert_eq!(words("a, b ,c,,d\te#f"), ["a,b", "c,d", "e"]);
    }

    #[test]
    fn quotes_may_be_partial_empty_doubled_or_unclosed() {
        let line = r#"a"b c"d "" "e""f" "g #h"#;
        assert_eq!(words(line), ["ab cd", "", "e\"f", "g #h"]);
    }

    #[test]
    fn any_names_survive_quoting() {
        let letter = select(vec!['a', 'é', ' ', '\t', '\u{a0}', ',', '#', '"', '@']);
        let name = (vec(letter, 0..5), any::<bool>());
        let blank = select(vec![" ", "\t", " \r "]);
        let strategy = (vec(vec(name, 1..4), 0..6), blank, select(vec![",", ", "]));
        check(2000, strategy, |(names, blank, comma)| {
            let write = |(letters, is_quoted): &(Vec<char>, bool)| {
                let name = String::from_iter(letters);
                match *is_quoted || name.is_empty() || name.contains([' ', '\t', ',', '#', '"']) {
                    true => format!("\"{}\"", name.replace('"', "\"\"")),
                    false => name,
                }
            };
            let list = |field: &Vec<_>| Vec::from_iter(field.iter().map(write)).join(comma);
            let line = Vec::from_iter(names.iter().map(list)).join(blank) + "# a \"note";
            let read: Vec<Vec<String>> = fields(&line)
                .into_iter()
                .map(|field| field.into_iter().map(unquote).collect())
                .collect();
            let expected: Vec<Vec<String>> = names
                .iter()
                .map(|field| field.iter().map(|it| String::from_iter(&it.0)).collect())
                .collect();
            assert_eq!(read, expected, "{line}");
        });
    }
}
