//! The error for a setting whose value must be one of a few words.

/// A word that is not one of the accepted values.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid {what} `{text}` (expected {expected})")]
pub struct InvalidKeyword {
    what: &'static str,
    text: String,
    expected: &'static str,
}

impl InvalidKeyword {
    pub(crate) fn new(what: &'static str, text: &str, expected: &'static str) -> Self {
        let text = text.to_owned();
        Self {
            what,
            text,
            expected,
        }
    }
}
