//! Writes to stderr, with syslog priorities if stderr is the systemd journal. See sd-daemon(3).

use std::ffi::OsStr;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::sync::LazyLock;

/// A syslog priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// `LOG_ERR`.
    Error = 3,
    /// `LOG_WARNING`.
    Warning = 4,
    /// `LOG_INFO`.
    Info = 6,
    /// `LOG_DEBUG`.
    Debug = 7,
}

static STDERR_IS_JOURNAL: LazyLock<bool> = LazyLock::new(|| {
    std::env::var_os("JOURNAL_STREAM").is_some_and(|stream| is_stream(io::stderr(), &stream))
});

/// Writes whole lines to stderr in one call.
///
/// # Errors
/// stderr is not writable.
pub fn write(priority: Priority, lines: &[u8]) -> io::Result<()> {
    if *STDERR_IS_JOURNAL {
        io::stderr().write_all(&prefixed(priority, lines))
    } else {
        io::stderr().write_all(lines)
    }
}

/// Whether `stream`, as `DEVICE:INODE`, names `file`. The presence of `JOURNAL_STREAM` is not
/// enough, because a process whose stderr is redirected inherits it too.
fn is_stream(file: impl AsFd, stream: &OsStr) -> bool {
    rustix::fs::fstat(file)
        .is_ok_and(|stat| stream == format!("{}:{}", stat.st_dev, stat.st_ino).as_str())
}

/// journald makes each line a separate entry, so each needs the prefix.
fn prefixed(priority: Priority, lines: &[u8]) -> Vec<u8> {
    let prefix = [b'<', b'0' + priority as u8, b'>'];
    let mut output = Vec::with_capacity(prefix.len() + lines.len());
    for line in lines.split_inclusive(|byte| *byte == b'\n') {
        output.extend_from_slice(&prefix);
        output.extend_from_slice(line);
    }
    output
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn every_line_gets_the_priority() {
        assert_eq!(prefixed(Priority::Error, b"a\nb\n"), b"<3>a\n<3>b\n");
        assert_eq!(prefixed(Priority::Warning, b"a\n"), b"<4>a\n");
        assert_eq!(prefixed(Priority::Info, b"a"), b"<6>a");
        assert!(prefixed(Priority::Debug, b"").is_empty());
    }

    #[test]
    fn both_device_and_inode_must_match() {
        let file = tempfile::tempfile().unwrap();
        let metadata = file.metadata().unwrap();
        let (device, inode) = (metadata.dev(), metadata.ino());
        let matches = |stream: String| is_stream(&file, OsStr::new(&stream));
        assert!(matches(format!("{device}:{inode}")));
        assert!(!matches(format!("{device}:{}", inode ^ 1)));
        assert!(!matches(format!("{}:{inode}", device ^ 1)));
        assert!(!matches(String::new()));
    }
}
