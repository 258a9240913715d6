//! Software that does not come from apt, and earlier releases. All checkouts share the cache, and
//! the user `postgres` can read it.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use anyhow::{Context, Result};

use crate::root;
use crate::run::{capture_stdout, run, target_folder};

/// Names the cache, also for the tests.
pub const VARIABLE: &str = "MATRIARCH_CACHE";

/// The cache's directory. Without root, as for `cargo xtask book`, it is in the target directory.
pub fn folder() -> &'static Path {
    static FOLDER: LazyLock<PathBuf> = LazyLock::new(|| {
        let folder = match std::env::var_os(VARIABLE) {
            Some(folder) => folder.into(),
            None if root::require().is_ok() => "/var/cache/matriarch-tests".into(),
            None => target_folder().join("cache"),
        };
        std::path::absolute(&folder).unwrap_or(folder)
    });
    &FOLDER
}

/// Returns the directory `name`. Unless it holds `version` completely, `create` makes it first.
pub fn entry(
    name: &str,
    version: &str,
    create: impl FnOnce(&Path) -> Result<()>,
) -> Result<PathBuf> {
    let cache = folder();
    let create_readable = || {
        fs::create_dir_all(cache)?;
        fs::set_permissions(cache, fs::Permissions::from_mode(0o755))
    };
    if !cache.exists() && create_readable().is_err() {
        let mut user = Command::new("id");
        user.arg("-u");
        let mut make = root::command("install");
        make.args(["-d", "-m", "755", "-o", capture_stdout(user)?.trim()]);
        make.arg(cache);
        run(make)?;
    }
    entry_in(cache, name, version, create).with_context(|| {
        let cache = cache.display();
        format!("could not install {name} in {cache}, which {VARIABLE} selects")
    })
}

fn entry_in(
    cache: &Path,
    name: &str,
    version: &str,
    create: impl FnOnce(&Path) -> Result<()>,
) -> Result<PathBuf> {
    let (folder, stamp) = (cache.join(name), cache.join(format!("{name}.version")));
    let is_current = || folder.exists() && fs::read_to_string(&stamp).is_ok_and(|it| it == version);
    if is_current() {
        return Ok(folder);
    }
    // Another checkout may be installing the same entry.
    let lock = File::options().create(true).append(true).open(&stamp)?;
    lock.lock()?;
    if !is_current() {
        lock.set_len(0)?;
        remove(&folder)?;
        create(&folder)?;
        fs::write(&stamp, version)?;
    }
    Ok(folder)
}

/// An image belongs to root, and an interrupted build may have left /dev and /proc mounted in it.
fn remove(folder: &Path) -> Result<()> {
    let attempt = |mut remove: Command| {
        remove.args(["-rf", "--one-file-system"]).arg(folder);
        capture_stdout(remove).map(drop)
    };
    attempt(Command::new("rm")).or_else(|_| attempt(root::command("rm")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_entry_of_the_same_version_is_reused() {
        let cache = tempfile::tempdir().unwrap();
        let creates = |version, succeeds: bool| {
            let mut was_called = false;
            let result = entry_in(cache.path(), "tool", version, |folder| {
                was_called = true;
                fs::create_dir(folder)?;
                succeeds.then_some(()).context("interrupted")
            });
            assert_eq!(result.is_ok(), succeeds);
            was_called
        };
        assert!(creates("1", true));
        assert!(!creates("1", true));
        assert!(creates("2", false));
        assert!(creates("1", true));
    }
}
