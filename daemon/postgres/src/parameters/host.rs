//! Conditions for a start that a run in a scratch directory does not exercise.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::unistd::{AccessFlags, access};
use procfs::{Current as _, Meminfo};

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
    let memory = Meminfo::current().ok()?;
    let (total, kind) = if is_on(parameters, "huge_pages") {
        (
            memory.hugetlb.unwrap_or(0) >> 20,
            "huge pages (huge_pages = on)",
        )
    } else {
        (
            (memory.mem_total >> 20) + (memory.swap_total >> 20),
            "memory and swap",
        )
    };
    (needed_mb > total).then(|| {
        format!("shared_buffers and other shared memory need {needed_mb} MB, but the host has {total} MB of {kind}")
    })
}

fn is_on(parameters: &Parameters, name: &str) -> bool {
    parameters.get(name).is_some_and(|value| is_true(value))
}

/// Whether PostgreSQL reads a Boolean value as true. It accepts any unambiguous prefix.
pub(crate) fn is_true(value: &str) -> bool {
    cluster_core::base::units::boolean(value) == Some(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn booleans_are_read_as_postgres_reads_them() {
        for value in ["on", "ON", "1", "t", "tru", "True", "y", "yes"] {
            assert!(is_true(value), "{value}");
        }
        for value in ["", "o", "off", "0", "f", "no", "truest"] {
            assert!(!is_true(value), "{value}");
        }
    }

    #[test]
    fn shared_memory_is_compared_with_the_memory_of_the_host() {
        assert_eq!(memory_problem(1, &Parameters::new()), None);
        assert!(memory_problem(1 << 40, &Parameters::new()).is_some());
    }
}
