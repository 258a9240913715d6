//! Checks the fields of one request against their limits, and summarizes them for the audit log.

use cluster_core::features::security::state::access::TOKEN_PREFIX;

/// The default limit of a string or bytes field, and the limit of a map key.
pub(super) const MAX_FIELD_BYTES: usize = 1024;
/// The default limit of a list or map.
pub(super) const MAX_ITEMS: usize = 256;

const MAX_DETAILS_BYTES: usize = 400;
/// The longest name or value in the details or in a refusal.
const MAX_WORD_BYTES: usize = 100;
/// Fewer hexadecimal digits after the prefix are a name, not a token.
const MIN_TOKEN_DIGITS: usize = 32;

/// The fields whose values may appear in the details. Any other field could hold a secret.
const NAMING_FIELDS: &str = "backup candidate cluster fault from id key kind leader level lost \
    lsn member members mode name request_id restart_of restore_revision role step time to xid";

/// What the audit log records about a request. It contains no parameter values or secrets.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RequestSummary {
    /// The reason that the caller gave.
    pub reason: String,
    /// The name that the caller gave. It is not authenticated.
    pub claimed_actor: String,
    /// Whether the request only asks what would happen.
    pub dry_run: bool,
    /// The objects and options that the request names, such as `switchover to=db2`.
    pub details: String,
}

/// The findings about one request.
#[derive(Debug, Default)]
pub(super) struct Inspection {
    summary: RequestSummary,
    violation: Option<String>,
}

impl Inspection {
    /// Returns the summary and the first violation of a limit.
    pub(super) fn finish(self) -> (RequestSummary, Option<String>) {
        (self.summary, self.violation)
    }

    /// Checks the length of a string or bytes field.
    pub(super) fn check_bytes(&mut self, field: &str, bytes: usize, limit: usize) {
        if bytes > limit {
            self.refuse(field, &format!("longer than {limit} bytes"));
        }
    }

    /// Checks the length of a list or map.
    pub(super) fn check_items(&mut self, field: &str, items: usize, limit: usize) {
        if items > limit {
            self.refuse(field, &format!("more than {limit} items"));
        }
    }

    fn refuse(&mut self, field: &str, problem: &str) {
        let field = match field {
            "by" => "by (the actor and the reason)",
            _ => printable(field),
        };
        self.violation
            .get_or_insert_with(|| format!("{field}: {problem}"));
    }

    /// Adds a field to the summary if its value is known to be harmless.
    pub(super) fn note_value(&mut self, field: &str, value: &str) {
        match field {
            _ if value.is_empty() => {}
            "by" => {
                let (actor, reason) = value.split_once(": ").unwrap_or((value, ""));
                self.summary.claimed_actor = recorded(actor);
                if !reason.is_empty() {
                    self.summary.reason = recorded(reason);
                }
            }
            "reason" => self.summary.reason = recorded(value),
            _ if NAMING_FIELDS.split(' ').any(|name| name == field) => {
                self.add_detail(&format!("{field}={}", printable(value)));
            }
            _ => {}
        }
    }

    /// Adds the name of a flag, an operation or a setting to the summary.
    pub(super) fn note_name(&mut self, name: &str) {
        self.add_detail(printable(name));
    }

    /// Marks the request as a dry run.
    pub(super) fn note_dry_run(&mut self) {
        self.summary.dry_run = true;
    }

    fn add_detail(&mut self, detail: &str) {
        let details = &mut self.summary.details;
        if details.is_empty() {
            details.push_str(detail);
        } else if details.len() + detail.len() < MAX_DETAILS_BYTES {
            details.push(' ');
            details.push_str(detail);
        } else if !details.ends_with(" ...") {
            details.push_str(" ...");
        }
    }
}

/// Free text as it is recorded: bounded, and hidden if a token was pasted into it.
fn recorded(text: &str) -> String {
    if has_token(text) {
        return "***".to_owned();
    }
    text[..text.floor_char_boundary(MAX_FIELD_BYTES)].to_owned()
}

fn has_token(text: &str) -> bool {
    let digits = |rest: &str| rest.bytes().take_while(u8::is_ascii_hexdigit).count();
    let mut candidates = text.split(TOKEN_PREFIX).skip(1);
    candidates.any(|rest| digits(rest) >= MIN_TOKEN_DIGITS)
}

/// Returns `word`, or `?` unless it is a plain name, address or number. That excludes connection
/// strings, URLs, tokens and control characters.
fn printable(word: &str) -> &str {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.,:/+".contains(&byte);
    let is_word = word.len() <= MAX_WORD_BYTES && word.bytes().all(is_plain);
    if is_word && !word.contains("://") && !has_token(word) {
        word
    } else {
        "?"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_is_short_and_has_no_secrets() {
        let mut inspection = Inspection::default();
        inspection.note_value("token", "secret");
        inspection.note_value("to", "host=a password=secret");
        inspection.note_value("to", "postgres://a/secret");
        inspection.note_value("by", &format!("ann@host: {}", "é".repeat(5000)));
        for _ in 0..1000 {
            inspection.note_value("member", "db1");
        }
        let (summary, _) = inspection.finish();
        assert!(summary.details.starts_with("to=? to=? member=db1 "));
        assert!(summary.details.len() <= MAX_DETAILS_BYTES + " ...".len());
        assert_eq!(summary.claimed_actor, "ann@host");
        assert_eq!(summary.reason.len(), MAX_FIELD_BYTES);
        let token = format!("{TOKEN_PREFIX}{}", "a".repeat(48));
        assert_eq!(printable(&token), "?");
        assert_eq!(recorded(&format!("revoke {token}")), "***");
    }
}
