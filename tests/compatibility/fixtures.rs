//! Reads the fixtures of the releases, and records them when a release is made.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

/// Each release and its cluster feature version, oldest first.
pub const RELEASES: [(&str, u32); 4] = [("0.1.0", 1), ("0.2.0", 6), ("0.3.0", 12), ("0.4.0", 16)];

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

/// Fails if a name in any release's fixture is not in `current`. Additional names are allowed.
pub fn require_no_removals(name: &str, current: &Names) -> Result<()> {
    for (release, _) in RELEASES {
        let record = || Ok(current.iter().cloned().collect());
        let mut removed = lines(&format!("{release}/{name}"), record)?;
        removed.retain(|line| !current.contains(line));
        ensure!(
            removed.is_empty(),
            "removed or changed since {release} ({name}):\n{}",
            removed.join("\n")
        );
    }
    Ok(())
}
