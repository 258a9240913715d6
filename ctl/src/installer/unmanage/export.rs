//! Turns the configuration that the daemon generates into one for a stand-alone server.

use std::fmt::Write as _;
use std::path::Path;

use cluster_core::features::settings::parameters;
use toml::Value;

use crate::exit::CliError;
use crate::host::config::PostgresTable;
use crate::host::files;
use crate::host::process;
use crate::local_daemon::DaemonConfig;

/// The unit for a server that had none before.
pub const UNIT: &str = "postgresql-standalone.service";
const CERTIFICATE: &str = "standalone-server.pem";

/// The name and text of each configuration file for the data directory.
pub fn files(
    config: &Path,
    state_dir: &Path,
    postgres: &PostgresTable,
) -> Result<Vec<(String, String)>, CliError> {
    let directory = state_dir.join("postgres");
    // Root must not follow links in that user's directory.
    let read = |path: &Path| -> Result<String, CliError> {
        Ok(process::run(process::command_as(postgres.user(), "cat")?.arg(path))? + "\n")
    };
    let mut exported = Vec::new();
    for name in ["pg_hba.conf", "pg_ident.conf"] {
        let text = read(&directory.join(name))?;
        let rules = text.lines().filter(|line| !line.starts_with('#'));
        exported.push((
            name.to_owned(),
            rules.flat_map(|line| [line, "\n"]).collect(),
        ));
    }
    let mut text = "# Written by `clusterctl unmanage`.\n".to_owned();
    let mut certificate = None;
    for line in read(&directory.join("postgresql.conf"))?.lines() {
        let Some((name, value)) = line.split_once(" = ") else {
            continue;
        };
        let path = Path::new(value.trim_matches('\''));
        if ["ssl_cert_file", "ssl_key_file"].contains(&name) && path.starts_with(&directory) {
            certificate = Some(read(path)?);
            let _ = writeln!(text, "{name} = '{CERTIFICATE}'");
        } else if parameters::managed(name).is_none() && !name.starts_with("clusterd.") {
            let _ = writeln!(text, "{line}");
        }
    }
    let own = DaemonConfig::read(config).map_err(|cause| files::error("read", config, cause))?;
    for (name, value) in managed_parameters(&own, postgres) {
        let value = value.replace('\\', "\\\\").replace('\'', "''");
        let _ = writeln!(text, "{name} = '{value}'");
    }
    exported.extend(certificate.map(|text| (CERTIFICATE.to_owned(), text)));
    exported.push(("postgresql.conf".to_owned(), text));
    Ok(exported)
}

/// The values that the daemon derives from the member's configuration.
fn managed_parameters(own: &DaemonConfig, postgres: &PostgresTable) -> Vec<(&'static str, String)> {
    let listen = match own.get(&["postgres", "listen"]).and_then(Value::as_array) {
        Some(hosts) => Vec::from_iter(hosts.iter().filter_map(Value::as_str)).join(","),
        None => "*".to_owned(),
    };
    let mut values = vec![
        ("listen_addresses", listen),
        ("port", postgres.port.to_string()),
        ("wal_log_hints", "on".to_owned()),
    ];
    let socket_dir = postgres.socket_dir.iter();
    values.extend(socket_dir.map(|it| ("unix_socket_directories", it.display().to_string())));
    for (name, key) in [
        ("unix_socket_permissions", "socket_mode"),
        ("unix_socket_group", "socket_group"),
    ] {
        let value = own.get(&["postgres", key]).and_then(Value::as_str);
        // PostgreSQL reads a mode as octal only after a zero.
        let zero = if key == "socket_mode" { "0" } else { "" };
        values.extend(value.map(|value| (name, format!("{zero}{value}"))));
    }
    let command = own.get(&["postgres", "parameters", "archive_command"]);
    if let Some(command) = command.and_then(Value::as_str) {
        values.push(("archive_mode", "on".to_owned()));
        values.push(("archive_command", command.to_owned()));
    }
    values
}

/// The text of [`UNIT`]. It follows "Starting the Database Server" in the PostgreSQL manual.
pub fn unit(user: &str, bin_dir: &Path, data_dir: &Path, socket_dir: Option<&Path>) -> String {
    // Rust's escapes for quotes, backslashes and line breaks are also systemd's.
    let quote = |path: &Path| format!("{:?}", path.display().to_string().replace('%', "%%"));
    let (program, data) = (quote(&bin_dir.join("postgres")), quote(data_dir));
    let roots = ["/run", "/var/run"].into_iter();
    let mut volatile = roots.filter_map(|root| socket_dir?.strip_prefix(root).ok());
    let runtime = volatile.next().map_or_else(String::new, |name| {
        format!(
            "RuntimeDirectory={}\nRuntimeDirectoryPreserve=yes\n",
            name.display()
        )
    });
    format!(
        "[Unit]\nDescription=PostgreSQL database server\nWants=network-online.target\n\
         After=network-online.target\nRequiresMountsFor={data}\n\n\
         [Service]\nUser={user}\nExecStart={program} -D {data}\nExecReload=/bin/kill -HUP $MAINPID\n\
         KillMode=mixed\nKillSignal=SIGINT\nTimeoutStopSec=infinity\nLimitNOFILE=65536\n{runtime}\n\
         [Install]\nWantedBy=multi-user.target\n"
    )
}
