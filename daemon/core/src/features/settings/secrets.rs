//! Recognizes setting values that may be secrets, and masks them for display.
//!
//! Stored text is never changed, because every member must apply a command identically. It is
//! masked when it is read, which also covers the text that earlier versions stored.

use std::collections::BTreeMap;

use super::values::Settings;

/// Shown instead of a value. Assigned to a key, it stands for the key's current value.
pub const MASK: &str = "********";

/// A parameter whose name contains one of these may hold a secret.
const SECRET_WORDS: &[&str] = &[
    "command",
    "conninfo",
    "credential",
    "dsn",
    "key",
    "license",
    "passphrase",
    "passwd",
    "password",
    "secret",
    "token",
];

/// PostgreSQL's own parameters that contain such a word but hold no secret.
const HARMLESS_NAMES: &[&str] = &[
    "krb_server_keyfile",
    "log_replication_commands",
    "md5_password_warnings",
    "password_encryption",
    "ssl_key_file",
    "ssl_passphrase_command_supports_reload",
];

/// Extensions whose parameters are judged by name. Any other prefix may be an application's own.
pub(super) const KNOWN_EXTENSIONS: &[&str] = &[
    "auth_delay",
    "auto_explain",
    "citus",
    "cron",
    "hnsw",
    "ivfflat",
    "pg_hint_plan",
    "pg_partman_bgw",
    "pg_prewarm",
    "pg_stat_kcache",
    "pg_stat_monitor",
    "pg_stat_statements",
    "pg_trgm",
    "pg_wait_sampling",
    "pgaudit",
    "plpgsql",
    "postgis",
    "timescaledb",
];

/// Options of connection strings and `pg_hba.conf` lines that carry a credential.
const CREDENTIAL_OPTIONS: &[&str] = &["passwd=", "password=", "secret=", "secrets=", "token="];

fn is_secret_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let is_custom = name
        .split_once('.')
        .is_some_and(|(prefix, _)| !KNOWN_EXTENSIONS.contains(&prefix));
    let has_word = SECRET_WORDS.iter().any(|word| name.contains(word));
    is_custom || (has_word && !HARMLESS_NAMES.contains(&name.as_str()))
}

/// Whether the text has a credential option, or a URL with a user name.
fn has_credential(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    let compact = text.replace(['"', ' ', '\t'], "");
    let mut authorities = text.split("://").skip(1);
    CREDENTIAL_OPTIONS
        .iter()
        .any(|option| compact.contains(option))
        || authorities.any(|rest| rest.split(' ').next().is_some_and(|url| url.contains('@')))
}

/// The parameter that a settings key names, for the cluster, a role or a member.
fn parameter_of(key: &str) -> Option<&str> {
    let of_some = || key.split_once(".parameters.").map(|(_, name)| name);
    key.strip_prefix("parameters.").or_else(of_some)
}

/// Whether the value of this settings key is ever masked.
pub fn is_maskable(key: &str) -> bool {
    let lists = ["hba.", "primary.hba.", "standby.hba."];
    parameter_of(key).is_some() || lists.iter().any(|list| key.starts_with(list))
}

fn is_secret(key: &str, value: &str) -> bool {
    parameter_of(key).is_some_and(is_secret_name) || (is_maskable(key) && has_credential(value))
}

/// Whether a value in a document may be a secret. `path` joins its keys with dots, and a table of
/// parameters has a key that ends in `parameters`.
pub fn is_secret_at(path: &str, value: &str) -> bool {
    let name = path.split_once("parameters.").map(|(_, name)| name);
    (name.is_some_and(is_secret_name) && !is_switch(value)) || has_credential(value)
}

/// The value of a parameter, or [`MASK`] if it may be a secret. `name` may also be the settings key
/// of an access rule.
pub fn mask_value<'a>(name: &str, value: &'a str) -> &'a str {
    let is_rule = name.split('.').any(|part| part == "hba" || part == "ident")
        && name.ends_with(|last: char| last.is_ascii_digit());
    if has_credential(value) || (!is_rule && is_secret_name(name)) {
        MASK
    } else {
        value
    }
}

/// A `pg_hba.conf` line, or [`MASK`] if it contains a credential.
pub fn mask_line(line: &str) -> &str {
    if has_credential(line) { MASK } else { line }
}

/// Masks one of [`Settings::differences`], which has the form `key old -> new`.
pub fn mask_change(change: &str) -> String {
    match change.split_once(' ') {
        Some((key, values)) if is_secret(key, values) => {
            let absent = super::diff::absent(key);
            let side = |is_absent: bool| if is_absent { absent.as_str() } else { MASK };
            let old = side(values.starts_with(&format!("{absent} -> ")));
            let new = side(values.ends_with(&format!(" -> {absent}")));
            format!("{key} {old} -> {new}")
        }
        Some(_) | None => change.to_owned(),
    }
}

/// Masks `CHANGE, CHANGE, by ACTOR`. A value may contain either delimiter, so everything from the
/// first secret to the last `, by ` is hidden.
pub fn mask_joined_changes(text: &str) -> String {
    let (changes, by) = text.split_at(text.rfind(", by ").unwrap_or(text.len()));
    let (mut start, is_suspect) = (0, has_credential(changes));
    for part in changes.split(", ") {
        let key = part.split(' ').next().unwrap_or_default();
        if is_secret(key, part) || (is_suspect && is_maskable(key)) {
            return format!("{}{key} {MASK}{by}", &changes[..start]);
        }
        start += part.len() + ", ".len();
    }
    text.to_owned()
}

/// Cuts a message off where it quotes the value of a secret parameter, either in PostgreSQL's words
/// or as a failed rolling restart lists it.
pub fn mask_message(text: &str) -> String {
    const QUOTED: &str = "parameter \"";
    const LISTED: &str = "could not start with ";
    let quoted = text.match_indices(QUOTED).find_map(|(at, _)| {
        let (name, rest) = text[at + QUOTED.len()..].split_once('"')?;
        let value = rest
            .strip_prefix(": ")
            .or_else(|| rest.strip_prefix(" changed to "))?;
        (is_secret_name(name) || has_credential(value)).then_some(text.len() - value.len())
    });
    let listed = text.find(LISTED).and_then(|start| {
        let mut signs = text.match_indices(" = ").filter(|(at, _)| *at > start);
        signs.find_map(|(at, sign)| {
            let name = text[..at].rsplit(' ').next()?;
            let value = &text[at + sign.len()..];
            let is_masked = value.starts_with(MASK);
            (!is_masked && mask_value(name, value) == MASK).then_some(at + sign.len())
        })
    });
    // PostgreSQL's messages about a command, or about an option of an access rule.
    let options = [
        "command was: ",
        "secret list ",
        "name=value format: ",
        "LDAP URL ",
    ];
    let options = options
        .iter()
        .filter_map(|it| Some(text.find(it)? + it.len()));
    match quoted.into_iter().chain(listed).chain(options).min() {
        Some(end) => format!("{}{MASK}", &text[..end]),
        None => text.to_owned(),
    }
}

/// Whether an error with this SQLSTATE can quote rows. `is_from_function` says whether it has a
/// context, as any error has that a user's function raises.
pub fn may_quote_rows(state: &str, is_from_function: bool) -> bool {
    match state.get(..2).unwrap_or(state) {
        // Resources, operator intervention, the system, configuration files and corruption.
        "53" | "57" | "58" | "F0" => false,
        "XX" if state != "XX000" => false,
        // A lock timeout.
        "55" if state == "55P03" => false,
        // 22023 is also the error about a parameter's value.
        "21" | "22" | "23" | "27" | "2F" | "38" | "39" | "44" | "P0" if state != "22023" => true,
        _ => is_from_function,
    }
}

/// Stands for an error message that may quote rows.
pub fn withheld(state: &str) -> String {
    format!("SQLSTATE {state}; the message may quote data and is only in PostgreSQL's log")
}

/// Whether the value is a Boolean or a single digit, which cannot be a secret.
fn is_switch(value: &str) -> bool {
    matches!(value, "on" | "off" | "true" | "false") || matches!(value.as_bytes(), [b'0'..=b'9'])
}

fn mask_parameters(parameters: &mut BTreeMap<String, String>) {
    for (name, value) in parameters {
        if (is_secret_name(name) && !is_switch(value)) || has_credential(value) {
            MASK.clone_into(value);
        }
    }
}

impl Settings {
    /// A copy in which every value that may be a secret is [`MASK`].
    pub fn without_secrets(&self) -> Settings {
        let mut masked = self.clone();
        mask_parameters(&mut masked.parameters);
        mask_parameters(&mut masked.primary_parameters);
        mask_parameters(&mut masked.standby_parameters);
        for member in masked.members.values_mut() {
            mask_parameters(&mut member.parameters);
        }
        for (_, lines) in masked.access.iter_mut().filter(|(list, _)| list.is_hba()) {
            for line in lines.values_mut().filter(|line| has_credential(line)) {
                MASK.clone_into(line);
            }
        }
        masked
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_that_cannot_quote_rows_keep_their_message() {
        for (state, is_from_function, expected) in [
            ("22P02", false, true),
            ("P0001", true, true),
            ("42704", true, true),
            ("XX000", true, true),
            ("42704", false, false),
            ("22023", false, false),
            ("XX001", true, false),
            ("53100", true, false),
        ] {
            assert_eq!(may_quote_rows(state, is_from_function), expected, "{state}");
        }
        assert!(!mask_message("The failed archive command was: KEY=k put").contains("KEY"));
    }

    #[test]
    fn secrets_are_recognized_by_name_and_by_value() {
        for (key, value, expected) in [
            ("parameters.app.anything", "x", true),
            ("members.a.parameters.App.X", "x", true),
            ("standby.parameters.citus.node_conninfo", "x", true),
            ("parameters.cron.host", "postgres://u:p@h/db", true),
            ("hba.1", "host all all all ldap ldapbind\"passwd\"=x", true),
            ("hba.1", "host secrets all all password", false),
            ("parameters.password_encryption", "md5", false),
            ("parameters.pg_stat_statements.max", "5", false),
            ("parameters.work_mem", "4MB", false),
            ("zones.key", "a", false),
        ] {
            assert_eq!(is_secret(key, value), expected, "{key}");
        }
    }

    #[test]
    fn no_part_of_a_value_with_delimiters_is_shown() {
        let mut next = Settings::default();
        let value = "hush, by hush -> hush, k hush";
        next.parameters.insert("app.x".to_owned(), value.to_owned());
        assert_eq!(next.without_secrets().parameters["app.x"], MASK);
        let removed = next.differences(&Settings::default());
        assert_eq!(
            mask_change(&removed[0]),
            "parameters.app.x ******** -> not set"
        );
        assert_eq!(
            mask_joined_changes(&format!("k 1 -> 2, {}, by ann", removed[0])),
            "k 1 -> 2, parameters.app.x ********, by ann"
        );
        let harmless = "parameters.search_path a, b -> c, by ann";
        assert_eq!(mask_joined_changes(harmless), harmless);
    }

    #[test]
    fn messages_lose_only_secret_values() {
        for (text, expected) in [
            (
                "invalid value for parameter \"app.x\": \"hush\"",
                "invalid value for parameter \"app.x\": ********",
            ),
            (
                "a could not start with work_mem = 1, app.x = hush: no",
                "a could not start with work_mem = 1, app.x = ********",
            ),
        ] {
            assert_eq!(mask_message(text), expected);
        }
        let harmless = "invalid value for parameter \"work_mem\": \"x\"";
        assert_eq!(mask_message(harmless), harmless);
    }
}
