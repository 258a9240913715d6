//! Formats errors.

use std::error::Error;
use std::io;
use std::path::Path;

/// An error and its causes on one line.
pub fn error_chain(error: &(dyn Error + 'static)) -> String {
    let mut text = error.to_string();
    let causes = std::iter::successors(error.source(), |&cause| cause.source());
    for cause in causes.map(ToString::to_string) {
        // Some libraries repeat the cause in their own text.
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

/// Adds the operation and its object to an error.
pub(crate) fn failed_to(verb: &str, path: &Path, cause: &io::Error) -> io::Error {
    let text = format!("could not {verb} {}: {cause}", path.display());
    io::Error::new(cause.kind(), text)
}
