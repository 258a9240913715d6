//! Reads files with secrets, such as object store credentials and private keys, which only their
//! owner may access.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// Why a secret could not be read. Never quotes the content.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(
        "the file contains a secret but has group or world access (mode {mode:04o}); run \
         chmod 0600 on it"
    )]
    Exposed { mode: u32 },
}

/// Reads a file that has no group or world permissions.
pub(crate) fn read(path: &Path) -> Result<String, ReadError> {
    let mode = std::fs::metadata(path)?.permissions().mode() & 0o7777;
    if mode & 0o077 != 0 {
        return Err(ReadError::Exposed { mode });
    }
    Ok(cluster_host::text::read(path)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_others_may_read_is_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("key");
        std::fs::write(&path, "hush").expect("written");
        for mode in [0o640, 0o604, 0o660] {
            let permissions = std::fs::Permissions::from_mode(mode);
            std::fs::set_permissions(&path, permissions).expect("set");
            let reason = read(&path).expect_err("refused").to_string();
            assert!(
                reason.contains("chmod 0600") && !reason.contains("hush"),
                "{reason}"
            );
        }
        let permissions = std::fs::Permissions::from_mode(0o600);
        std::fs::set_permissions(&path, permissions).expect("set");
        assert_eq!(read(&path).expect("closed"), "hush");
    }
}
