//! Formats the survey of surviving WAL.

use cluster_proto::v1;

/// A heading and one line for each source, or nothing for an empty survey.
pub fn survey<'a>(sources: impl IntoIterator<Item = &'a v1::WalSource>) -> String {
    let lines = sources.into_iter().map(|it| format!("  {}\n", it.text));
    match lines.collect::<Vec<_>>().concat() {
        lines if lines.is_empty() => lines,
        lines => format!("Surviving WAL:\n{lines}"),
    }
}
