//! Finds the PostgreSQL binaries for a backup, which may be of another major version than the server.

use std::path::{Path, PathBuf};
use std::process::Command;

use cluster_host::installation;

/// `bin_dir`, unless it has another major version and `major` is installed too.
pub fn of_major(bin_dir: &Path, major: u32) -> PathBuf {
    let is_other = || {
        let output = Command::new(bin_dir.join("postgres"))
            .arg("--version")
            .output();
        let text = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
        text.ok().and_then(|text| installation::parse_major(&text)) != Some(major)
    };
    let found = installation::find(bin_dir, major);
    let found = found.filter(|found| found != bin_dir && is_other());
    // If `bin_dir` never held a server, it is mistyped. Keep it, so that the caller reports it.
    let was_server =
        installation::has_server(bin_dir) || found == installation::sibling_name(bin_dir, major);
    found
        .filter(|_| was_server)
        .unwrap_or_else(|| bin_dir.to_owned())
}

/// Like [`of_major`], for the version of a data directory, if that has one yet.
pub fn of_data(bin_dir: &Path, data: &Path) -> PathBuf {
    installation::data_major(data).map_or_else(|_| bin_dir.to_owned(), |it| of_major(bin_dir, it))
}
