//! `--generate-config`: the sample config file, filled in for an existing PostgreSQL installation.

use std::fmt::Display;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::Context as _;
use cluster_core::MemberName;
use cluster_host::{installation, process, system, user};
use cluster_postgres::UnmanagedServer;

/// Every key, with its meaning and its default.
const SAMPLE: &str = include_str!("../../../../config/clusterd.toml");

/// The sample config with this host's name, and the directories, port and user of the server in
/// `data_dir`. The server need not be running.
///
/// # Errors
/// `data_dir` is not a PostgreSQL data directory.
pub fn sample(data_dir: &Path) -> anyhow::Result<String> {
    let path = data_dir.display();
    let major = installation::data_major(data_dir)
        .with_context(|| format!("{path} is not a PostgreSQL data directory"))?;
    let owner = std::fs::metadata(data_dir).with_context(|| format!("could not stat {path}"))?;
    let owner = user::name_of(owner.uid())
        .context("the owner of the data directory is not a known user")?;
    let server = UnmanagedServer::find(data_dir)?;
    let bin_dir = server
        .as_ref()
        .and_then(|server| process::bin_dir(server.pid))
        .unwrap_or_else(|| installation::debian_bin_dir(major));
    let host = system::host_name().to_ascii_lowercase();
    let name = system::short_host_name();
    let mut text = SAMPLE.to_owned();
    if name.parse::<MemberName>().is_ok() {
        text = text.replace("\"db1\"", &format!("\"{name}\""));
        text = text.replace("\"db1.example:8009\"", &format!("\"{host}:8009\""));
    }
    set(&mut text, "bin_dir", bin_dir.display());
    set(&mut text, "data_dir", path);
    set(&mut text, "os_user", owner);
    if let Some(server) = server {
        set(&mut text, "port", server.port);
    }
    Ok(text)
}

/// Sets the value on the first line for `key`, uncommenting it if necessary.
fn set(text: &mut String, key: &str, value: impl Display) {
    let value = value.to_string();
    let value = match value.parse::<u16>() {
        Ok(number) => number.to_string(),
        Err(_) => toml::Value::String(value).to_string(),
    };
    let prefixes = [format!("{key} = "), format!("#{key} = ")];
    let mut is_set = false;
    let lines = text.lines().map(|line| {
        if is_set || !prefixes.iter().any(|prefix| line.starts_with(prefix)) {
            return line.to_owned();
        }
        is_set = true;
        format!("{key} = {value}")
    });
    *text = lines.collect::<Vec<_>>().join("\n") + "\n";
}
