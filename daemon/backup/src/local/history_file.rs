//! Timeline history files in a server's `pg_wal`.

use std::fs;
use std::io;
use std::path::Path;

use cluster_core::TimelineId;
use cluster_core::base::wal::timeline::{PLACEHOLDER, parse_history, without_pending_comment};
use cluster_host::files::if_exists;

/// Removes the comment that was appended to a history file for a promotion. Does nothing to any
/// other file, or to a missing one. Several processes may call this at once.
///
/// # Errors
/// Fails on a file error.
pub fn remove_pending_comment(path: &Path) -> io::Result<()> {
    if path.extension().is_none_or(|suffix| suffix != "history") {
        return Ok(());
    }
    let removed = fs::read(path).and_then(|content| {
        match without_pending_comment(without_torn_append(path, &content)) {
            original if original.len() == content.len() => Ok(()),
            // The file was created for the comment.
            [] => fs::remove_file(path),
            original => {
                let file = fs::OpenOptions::new().write(true).open(path)?;
                file.set_len(original.len() as u64)
            }
        }
    });
    if_exists(removed).map(drop)
}

/// After a power failure, a file can have its new size, with zeros in place of some or all of the appended
/// comment. Zeros anywhere else are corruption, which is left for the parser to report.
fn without_torn_append<'a>(path: &Path, content: &'a [u8]) -> &'a [u8] {
    let last_line = content
        .iter()
        .rposition(|byte| *byte == b'\n')
        .map_or(0, |at| at + 1);
    let (mut original, torn) = content.split_at(last_line);
    // The comment begins with a line break.
    if matches!(original, [b'\n'] | [.., b'\n', b'\n']) {
        original = &original[..last_line - 1];
    }
    let is_torn = matches!(torn, [0 | b'#', ..]) && torn.contains(&0);
    let is_whole = !original.is_empty() || path.ends_with(TimelineId::FIRST.history_file());
    if is_torn && is_whole {
        original
    } else {
        content
    }
}

/// Whether the file stands for a timeline id that was skipped. Any other file, or a missing one, does
/// not.
pub fn is_placeholder(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|file| file.len() == PLACEHOLDER.len() as u64)
        && fs::read(path).is_ok_and(|content| content == PLACEHOLDER.as_bytes())
}

/// Removes a fetched file if it is a placeholder, which must not replace the history file of a
/// timeline that another site has used. Returns whether it was one.
///
/// # Errors
/// Fails on a file error.
pub fn discard_placeholder(path: &Path) -> io::Result<bool> {
    if !is_placeholder(path) {
        return Ok(false);
    }
    fs::remove_file(path).map(|()| true)
}

/// Answers a standby's request for the history file of `timeline`, which the archive lacks, with a
/// placeholder. PostgreSQL would otherwise not look for the later timeline whose history file has
/// the content `later_history`. `destination` is in `pg_wal`.
///
/// Returns false if `timeline` is an ancestor of the later one, or if the standby has the file.
///
/// # Errors
/// Fails on a file error.
pub fn write_placeholder(
    timeline: TimelineId,
    later_history: &str,
    destination: &Path,
) -> io::Result<bool> {
    let is_skipped = parse_history(later_history)
        .is_some_and(|lines| lines.iter().all(|line| line.parent != timeline));
    let local = destination.with_file_name(timeline.history_file());
    if !is_skipped || local.try_exists()? {
        return Ok(false);
    }
    fs::write(destination, PLACEHOLDER)?;
    fs::File::open(destination)?.sync_all()?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use cluster_core::base::wal::timeline::promotion_comment;

    use super::*;

    #[test]
    fn the_parent_file_is_restored_exactly() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let path = dir.path().join("00000002.history");
        let original = promotion_comment(1, None) + "\n1\t0/100\tno\n";
        fs::write(&path, original.clone() + &promotion_comment(2, Some("c")))?;
        for _ in 0..2 {
            remove_pending_comment(&path)?;
            assert_eq!(fs::read_to_string(&path)?, original);
        }
        fs::write(&path, promotion_comment(3, None))?;
        remove_pending_comment(&path)?;
        assert!(!path.exists());
        remove_pending_comment(&path)
    }

    #[test]
    fn a_comment_torn_by_a_power_failure_is_removed() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let path = dir.path().join("00000002.history");
        let (original, comment) = (b"1\t0/100\tno\n", promotion_comment(2, Some("c")));
        for zeros in (0..comment.len()).flat_map(|at| [0..at, at..comment.len()]) {
            let mut torn = comment.clone().into_bytes();
            torn[zeros].fill(0);
            fs::write(&path, [original, &torn[..]].concat())?;
            remove_pending_comment(&path)?;
            assert_eq!(fs::read(&path)?, original, "{torn:?}");
        }
        for corrupt in ["\0\0\0", "1\t0/100\tno\n2\t0/2\0\0"] {
            fs::write(&path, corrupt)?;
            remove_pending_comment(&path)?;
            assert_eq!(fs::read_to_string(&path)?, corrupt);
        }
        Ok(())
    }

    #[test]
    fn a_placeholder_never_replaces_a_real_history() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let destination = dir.path().join("RECOVERYHISTORY");
        fs::write(dir.path().join("00000004.history"), "1\t0/90\tno\n")?;
        let later = "1\t0/100\tno\n2\t0/200\tno\n";
        for (timeline, expected) in [(2, false), (4, false), (3, true)] {
            let is_written = write_placeholder(TimelineId(timeline), later, &destination)?;
            assert_eq!((is_written, destination.exists()), (expected, expected));
        }
        Ok(())
    }
}
