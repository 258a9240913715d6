//! `container member`: writes the configuration as `init` does, and becomes `clusterd`.
//!
//! Every member lists all members. The daemon forms a cluster only if all of them answer and are
//! empty, so no member is special, and one that has lost its volume cannot found a second cluster.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use cluster_host::installation;
use toml::{Table, toml};

use super::environment::{self, VOLUME, variable};
use super::secrets;
use crate::exit::{CliError, refused, usage};
use crate::host::args::HostArgs;
use crate::host::debian_tools::STDERR_FILE;
use crate::host::{self, Database, Host, Member, Postgres, config_path, files, systemd};
use crate::installer::init;

/// A container that was killed and started again still has the sockets and lock files in these.
const RUNTIME_DIRECTORIES: [&str; 2] = ["/run/postgresql", cluster_pooler::services::DIRECTORY];

/// The logs in the state directory that are copied to standard output.
const LOGS: [&str; 3] = [
    STDERR_FILE,
    "guard.log",
    "postgres/bootstrap.post_command.log",
];

/// Returns only with an error.
pub(super) fn run() -> Result<(), CliError> {
    let state_dir = Path::new(VOLUME).join("clusterd");
    check_container()?;
    configure(&state_dir)?;
    for directory in RUNTIME_DIRECTORIES {
        files::list(Path::new(directory))?
            .iter()
            .try_for_each(|file| files::remove(file))?;
    }
    let binaries = systemd::binary_dir()?;
    let mut logs = Command::new("tail");
    logs.args(["--quiet", "--lines=0", "--follow=name", "--retry"])
        .args(LOGS.map(|name| state_dir.join(name)))
        .stderr(Stdio::null());
    let mut finish = Command::new(binaries.join("clusterctl"));
    finish.args(["container", "finish"]);
    // The container's PID 1 reaps and stops them.
    for mut helper in [logs, finish] {
        helper.spawn().map_err(CliError::unexpected)?;
    }
    let daemon = binaries.join("clusterd");
    Err(files::error("run", &daemon, Command::new(&daemon).exec()))
}

fn check_container() -> Result<(), CliError> {
    if nix::unistd::Uid::effective().is_root() {
        return Err(usage("run this container as the image's user, postgres"));
    }
    // With a volume at the official image's former path, the data would be lost with the container.
    if Path::new(VOLUME).join("data").exists() {
        return Err(refused(format!(
            "{VOLUME}/data is not used; mount an empty volume at {VOLUME} instead"
        )));
    }
    host::check_port(&format!("0.0.0.0:{}", host::GRPC_PORT))
}

fn configure(state_dir: &Path) -> Result<(), CliError> {
    let args = HostArgs {
        name: variable("MATRIARCH_NAME"),
        data_dir: Some(Path::new(VOLUME).join("main")),
        ..HostArgs::default()
    };
    let members = environment::members()?;
    let name = host::member_name(&args)
        .map_err(|it| usage(it.message.replace("--name", "MATRIARCH_NAME")))?;
    let own = members.iter().find(|it| it.name == name).ok_or_else(|| {
        usage(format!(
            "MATRIARCH_MEMBERS does not list {name}; set MATRIARCH_NAME or the container's host name"
        ))
    })?;
    let database = (!own.is_witness).then(|| database(&args)).transpose()?;
    let password = database.as_ref().map(|_| environment::password());
    let secrets = secrets::derive(password.transpose()?)?;
    let mut member = Member {
        cluster: variable("MATRIARCH_CLUSTER").unwrap_or_else(|| "main".to_owned()),
        name,
        preset: variable("MATRIARCH_PRESET"),
        members,
        keys: keys(state_dir, database.is_some()),
        database,
    };
    let host = Host::lock(&args, &config_path("lock"))?;
    if member.database.is_some() && !state_dir.join("raft").exists() {
        host.size_database(&mut member)?;
    }
    // Any address, as in the official image. A container network can get another subnet whenever it is created.
    let rules = init::clients::rules(&["0.0.0.0/0", "::/0"].map(str::to_owned))?;
    init::clients::admit(&mut member, &rules, &[])?;
    host.configure(&member, &secrets)?;
    let token = config_path("admin-token");
    let paths = [
        ("state_dir", Some(state_dir)),
        ("token_file", Some(token.as_path())),
    ];
    files::write(
        &config_path("clusterctl.toml"),
        &host::client_config(&[], &paths),
        0o644,
    )
}

fn database(args: &HostArgs) -> Result<Database, CliError> {
    // An image for a major upgrade has two versions. From the older one, the daemon finds the newer.
    let installed = installation::packaged();
    let oldest = installed
        .iter()
        .filter_map(|it| installation::major_in(it))
        .min();
    let major = args
        .data_dir
        .as_deref()
        .and_then(|it| installation::data_major(it).ok());
    let mut database = init::new_database(Postgres::find(args, major.or(oldest))?);
    database.keys = Table::from_iter([("superuser".to_owned(), environment::user().into())]);
    Ok(database)
}

fn keys(state_dir: &Path, is_database: bool) -> Table {
    let mut keys = Table::new();
    if is_database {
        keys = toml! {
            [guard]
            started_by = "daemon"
            [bootstrap]
            post_command = ["/usr/bin/clusterctl", "container", "initialize"]
        };
    }
    keys.insert(
        "state_dir".to_owned(),
        state_dir.display().to_string().into(),
    );
    keys
}
