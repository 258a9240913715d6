//! Conditions for a start that a run in a scratch directory does not exercise.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::unistd::{AccessFlags, access};

type Parameters = BTreeMap<String, String>;

/// PostgreSQL requires its own user as the owner, and mode 0700 or 0750.
pub(super) fn data_directory_problem(path: &Path, uid: u32) -> Option<String> {
    let problem = match path.metadata() {
        Err(error) => format!("is not accessible: {error}"),
        Ok(found) if found.uid() != uid => "is not owned by PostgreSQL's user".to_owned(),
        Ok(found) if found.mode() & 0o727 != 0o700 => {
            format!(
                "has permissions {:04o}, expected 0700 or 0750",
                found.mode() & 0o777
            )
        }
        Ok(_) => return None,
    };
    Some(format!("data directory {} {problem}", path.display()))
}

pub(super) fn log_directory_problem(data_dir: &Path, parameters: &Parameters) -> Option<String> {
    if !is_on(parameters, "logging_collector") {
        return None;
    }
    let name = parameters
        .get("log_directory")
        .map_or("log", String::as_str);
    unwritable("log_directory", &data_dir.join(name))
}

/// A missing directory is created at startup, so then its parent must be writable.
pub(super) fn unwritable(what: &str, path: &Path) -> Option<String> {
    let existing = if path.exists() { path } else { path.parent()? };
    let error = access(existing, AccessFlags::W_OK | AccessFlags::X_OK).err()?;
    Some(format!(
        "{what} {} is not writable: {}",
        path.display(),
        error.desc()
    ))
}

/// Compares with the host's total, because the running server frees its share when it stops.
pub(super) fn memory_problem(needed_mb: u64, parameters: &Parameters) -> Option<String> {
    let meminfo = fs::read_to_string("/proc/meminfo").ok()?;
    let megabytes = |label: &str| {
        let rest = meminfo.lines().find_map(|line| line.strip_prefix(label))?;
        Some(rest.split_whitespace().next()?.parse::<u64>().ok()? / 1024)
    };
    let (total, kind) = if is_on(parameters, "huge_pages") {
        (
            megabytes("Hugetlb:").unwrap_or(0),
            "huge pages (huge_pages = on)",
        )
    } else {
        (
            megabytes("MemTotal:")? + megabytes("SwapTotal:")?,
            "memory and swap",
        )
    };
    (needed_mb > total).then(|| {
        format!("shared_buffers and other shared memory need {needed_mb} MB, but the host has {total} MB of {kind}")
    })
}

fn is_on(parameters: &Parameters, name: &str) -> bool {
    let value = parameters.get(name).map(|value| value.to_ascii_lowercase());
    matches!(
        value.as_deref(),
        Some("on" | "true" | "t" | "yes" | "y" | "1")
    )
}
