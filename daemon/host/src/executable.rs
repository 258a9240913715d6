//! Finds the running program's file, also after a package upgrade has replaced it.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

/// The path from which this process was started. After an upgrade, it holds the new version.
///
/// # Errors
/// `/proc/self/exe` cannot be read.
pub fn path() -> io::Result<PathBuf> {
    Ok(without_deleted_mark(&std::env::current_exe()?))
}

/// Linux appends this mark to `/proc/self/exe` once the file is replaced.
fn without_deleted_mark(path: &Path) -> PathBuf {
    let bytes = path.as_os_str().as_bytes();
    PathBuf::from(OsStr::from_bytes(
        bytes.strip_suffix(b" (deleted)").unwrap_or(bytes),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_file_keeps_its_path() {
        for link in ["/usr/bin/tool", "/usr/bin/tool (deleted)"] {
            let path = without_deleted_mark(Path::new(link));
            assert_eq!(path, Path::new("/usr/bin/tool"));
        }
    }
}
