//! `container initialize`: creates `POSTGRES_DB` and runs the init scripts, as the official
//! PostgreSQL image does. The daemon runs it on the first primary, before it admits clients.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use super::setup;
use crate::exit::{CliError, ExitKind};
use crate::host::files;

const SCRIPTS: &str = "/docker-entrypoint-initdb.d";
/// The environment supplies the names, so that the shell need not quote them.
const PSQL: &str = "psql --no-psqlrc --no-password --set ON_ERROR_STOP=1";
const CREATE_DATABASE: &str = "SELECT format('CREATE DATABASE %I', :'name') \
                               WHERE NOT EXISTS (SELECT FROM pg_database WHERE datname = :'name') \\gexec";

/// Runs every step. After a failure, the daemon runs all of them again.
pub(super) fn run(conninfo: &str) -> Result<(), CliError> {
    let variables = variables(conninfo)?;
    let bash = |what: &str, script: &str, argument: &str| {
        let mut bash = Command::new("bash");
        bash.args(["-e", "-o", "pipefail", "-c", script, what, argument]);
        match bash.envs(&variables).status() {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(CliError::new(
                ExitKind::Failed,
                format!("{what} failed ({status})"),
            )),
            Err(cause) => Err(CliError::unexpected(format!(
                "could not run {what}: {cause}"
            ))),
        }
    };
    let create = format!(r#"{PSQL} --dbname postgres --set name="$POSTGRES_DB" <<<"$1""#);
    bash("creating POSTGRES_DB", &create, CREATE_DATABASE)?;
    for path in files::list(Path::new(SCRIPTS))? {
        let path = path.display().to_string();
        if let Some(script) = runner(&path) {
            bash(&path, &script, &path)?;
        }
    }
    setup::request()
}

/// The shell command that runs the file `$1`, unless its type is unknown.
fn runner(path: &str) -> Option<String> {
    if path.ends_with(".sh") {
        return Some(r#"if [ -x "$1" ]; then "$1"; else . "$1"; fi"#.to_owned());
    }
    let readers = [
        (".sql", "cat"),
        (".sql.gz", "gzip -dc"),
        (".sql.xz", "xz -dc"),
        (".sql.zst", "zstd -dc"),
    ];
    let (_, reader) = readers.iter().find(|(end, _)| path.ends_with(end))?;
    Some(format!(r#"{reader} "$1" | {PSQL}"#))
}

/// The container's environment, which the daemon does not pass on, and the connection's.
fn variables(conninfo: &str) -> Result<BTreeMap<String, String>, CliError> {
    let text = files::read(Path::new("/proc/1/environ"))?.unwrap_or_default();
    let pairs = text.split('\0').filter_map(|it| it.split_once('='));
    let mut all: BTreeMap<_, _> = pairs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect();
    for (key, value) in conninfo.split(' ').filter_map(|it| it.split_once('=')) {
        all.insert(format!("PG{}", key.to_ascii_uppercase()), value.to_owned());
    }
    let user = all.get("PGUSER").cloned().unwrap_or_default();
    let database = all.remove("POSTGRES_DB").filter(|it| !it.is_empty());
    let database = database.unwrap_or_else(|| user.clone());
    all.insert("POSTGRES_USER".to_owned(), user);
    all.extend(["POSTGRES_DB", "PGDATABASE"].map(|name| (name.to_owned(), database.clone())));
    Ok(all)
}
