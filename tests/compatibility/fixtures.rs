//! Reads the fixtures of the releases, and records them when a release is made.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

/// Each release, oldest first. The data that it stored must still open.
pub const RELEASES: [&str; 4] = ["0.1.0", "0.2.0", "0.3.0", "0.4.0"];

/// The release whose programs and scripts must work with this one.
pub const PREVIOUS: &str = RELEASES[RELEASES.len() - 1];

/// Its names that were removed on purpose, with all that follows them. The changelog lists them.
const REMOVED: [&str; 5] = [
    "clusterctl dr drill cancel",
    "clusterctl handoff cancel",
    "clusterctl site abort",
    "clusterd.v1.Raft/AppendEntries",
    "parameters-taken-back",
];

/// Names in the public interface, one per line of a fixture.
pub type Names = BTreeSet<String>;

/// The path of the fixture `DIRECTORY/NAME`.
///
/// If `RECORD_RELEASE` names the directory, `record` creates a missing one; none is ever overwritten.
pub fn path(name: &str, record: impl FnOnce(&Path) -> Result<()>) -> Result<PathBuf> {
    let (version, name) = name.split_once('/').context("no directory")?;
    let folder = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("compatibility")
        .join(version);
    let path = folder.join(name);
    if !path.exists() && std::env::var_os("RECORD_RELEASE").is_some_and(|named| named == version) {
        fs::create_dir_all(folder)?;
        record(&path)?;
    }
    Ok(path)
}

/// The lines of a text fixture.
pub fn lines(name: &str, record: impl FnOnce() -> Result<Vec<String>>) -> Result<Vec<String>> {
    let path = path(name, |path| {
        Ok(fs::write(path, record()?.join("\n") + "\n")?)
    })?;
    let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
    ensure!(!text.trim().is_empty(), "{} is empty", path.display());
    Ok(text.lines().map(str::to_owned).collect())
}

/// Fails if a name in the previous release's fixture is not in `current`. Additional names are allowed.
pub fn require_no_removals(name: &str, current: &Names) -> Result<()> {
    let record = || Ok(current.iter().cloned().collect());
    let mut removed = lines(&format!("{PREVIOUS}/{name}"), record)?;
    removed
        .retain(|line| !current.contains(line) && !REMOVED.iter().any(|it| line.starts_with(it)));
    ensure!(
        removed.is_empty(),
        "removed or changed since {PREVIOUS} ({name}):\n{}",
        removed.join("\n")
    );
    Ok(())
}
