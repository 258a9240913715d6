//! Turns this host into a member, for `init` and `join`.
//!
//! `clusterd.toml` is written last, and every later step derives what it needs from that file. A
//! repeated command therefore continues where an interrupted one stopped.

pub mod args;
mod checks;
pub mod config;
mod debian;
pub mod debian_tools;
mod failures;
pub mod files;
pub mod layout;
pub mod network;
pub mod pgbouncer;
pub mod postgres;
pub mod process;
mod received;
pub mod server;
pub mod sizing;
pub mod systemd;
pub mod unused;
pub mod yaml_limits;
mod zone;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cluster_host::guard_env;
use cluster_host::shared_secrets::{self, Kind};
use cluster_pooler::services::{SOCKET_UNIT, has_systemd};
use cluster_proto::v1;
use clusterd_guard::links;
use clusterd_guard::privileges::Account;
use tokio::time::Instant;
use toml::{Table, Value};

use self::args::HostArgs;
use crate::client::Client;
use crate::client::config::{ClientConfig, Published, Tls, read_token};
use crate::client::follow::Deadline;
use crate::client::quorum::best_member;
use crate::exit::{CliError, ExitKind};
pub use crate::exit::{refused, usage};
use config::{Candidate, Effective, PostgresTable};

pub use checks::check_port;
pub use config::{Database, Existing, Member, Peer, Secrets};
pub use network::{address, endpoint, member_name};
pub use postgres::Postgres;

/// The port of the gRPC API.
pub const GRPC_PORT: u16 = 8009;
/// The directory of the configuration and the secrets.
pub const CONFIG_DIR: &str = "/etc/clusterd";

const LOCK: &str = "/run/clusterctl-install.lock";
/// After this time, the operator should see why the daemon is not ready.
const SLOW_START: Duration = Duration::from_secs(15);
/// A daemon that systemd has restarted this often during a wait will not recover.
const MAX_RESTARTS: u64 = 10;
const AFTER_ROLLBACK: &str = "That server runs outside its own service and does not start at boot. \
                              Correct the cause and repeat this command, or see \
                              docs/runbooks/take-over.md to abandon the adoption";
const CLIENT_HEADER: &str = "\
# Users who can read state_dir get the current members and CA from there. Others use endpoints and
# ca.crt, which clusterd keeps current. Remove state_dir to maintain and use those yourself.
";

/// The path of a file in [`CONFIG_DIR`].
pub fn config_path(name: &str) -> PathBuf {
    Path::new(CONFIG_DIR).join(name)
}

/// This host, locked against another `init` or `join`.
pub struct Host {
    binary_dir: PathBuf,
    dry_run: bool,
    zone: Option<String>,
    timeout: Duration,
    /// Set by the first wait, so that a prompt does not use up the time.
    deadline: OnceLock<Deadline>,
    changed: AtomicBool,
    sized: OnceLock<sizing::Parameters>,
    _lock: File,
}

impl Host {
    /// Checks that this is root on a systemd host with usable binaries, and takes the lock.
    pub fn open(args: &HostArgs) -> Result<Host, CliError> {
        if !nix::unistd::Uid::effective().is_root() {
            return Err(usage("this command installs services; run it as root"));
        }
        if !has_systemd() {
            return Err(refused(
                "this host does not run systemd; see docs/guides/containers.md or docs/guides/manual-install.md",
            ));
        }
        Host::lock(args, Path::new(LOCK))
    }

    /// Like [`Host::open`] for any user and without systemd, so only the configuration can be written.
    pub fn lock(args: &HostArgs, path: &Path) -> Result<Host, CliError> {
        let binary_dir = systemd::binary_dir()?;
        systemd::check_binaries(&binary_dir, None)?;
        let lock = File::create(path).map_err(|cause| files::error("create", path, cause))?;
        lock.try_lock()
            .map_err(|_| refused("another `clusterctl init` or `join` is running on this host"))?;
        Ok(Host {
            binary_dir,
            dry_run: args.dry_run,
            zone: args.zone.clone(),
            timeout: args.timeout,
            deadline: OnceLock::new(),
            changed: AtomicBool::new(false),
            sized: OnceLock::new(),
            _lock: lock,
        })
    }

    /// Whether anything was changed, or would be without `--dry-run`.
    pub fn changed(&self) -> bool {
        self.changed.load(Ordering::Relaxed)
    }

    /// Records a change that was made without [`Host::step`].
    pub fn mark_changed(&self) {
        self.changed.store(true, Ordering::Relaxed);
    }

    /// Reports a change and makes it, unless this is a dry run. `what` starts with a verb.
    pub fn step(
        &self,
        what: &str,
        change: impl FnOnce() -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        self.mark_changed();
        if self.dry_run {
            eprintln!("Would {what}");
            return Ok(());
        }
        eprintln!("- {what}");
        change()
    }

    /// Checks that `member` can start here with an empty data directory. Changes nothing.
    pub fn check(&self, member: &Member) -> Result<(), CliError> {
        let config = self.check_except_data(member)?;
        check_port(&config.listen.http)?;
        if self.dry_run {
            return unused::make_room(self, config.postgres.as_ref());
        }
        unused::clusters(config.postgres.as_ref()).map(drop)
    }

    /// Like [`Host::check`], for a data directory that will be adopted, and without the HTTP port,
    /// which Patroni may still have. Returns the configuration that the daemon would use.
    pub fn check_except_data(&self, member: &Member) -> Result<Effective, CliError> {
        let candidate = Candidate::new(member, &Secrets::generate())?;
        let config = candidate.effective()?;
        checks::check_host(&config, &self.binary_dir)?;
        candidate.check()?;
        Ok(config)
    }

    /// Writes the secrets, and then `clusterd.toml`.
    pub fn configure(&self, member: &Member, secrets: &Secrets) -> Result<(), CliError> {
        self.step(&format!("write the secrets to {CONFIG_DIR}"), || {
            Candidate::new(member, secrets)?.effective()?;
            for (_, name, value) in secrets.files(member) {
                let path = config_path(name);
                if read_token(&path).is_ok_and(|old| old != value) {
                    files::move_aside(&path)?;
                }
                files::write(&path, &format!("{value}\n"), 0o600)?;
            }
            let drop_ins = config_path(config::DROP_INS);
            if drop_ins.symlink_metadata().is_err() {
                links::create_directory(&drop_ins, 0o755, None)
                    .map_err(|cause| files::error("create", &drop_ins, cause))?;
            }
            Ok(())
        })?;
        let text = config::render(member, secrets, Path::new(CONFIG_DIR))?;
        self.write(&config_path(config::FILE), &text, config::mode(&text))
    }

    /// Records that the cluster exists, so that this member never forms another.
    pub fn forbid_forming(&self) -> Result<(), CliError> {
        let path = config_path(config::FILE);
        let text = cluster_host::files::if_exists(cluster_host::text::read(&path));
        match text.map_err(|cause| files::error("read", &path, cause))? {
            Some(text) => files::write(&path, &config::with_join_only(&text), config::mode(&text)),
            None => Err(refused("clusterd.toml has been removed")),
        }
    }

    /// Makes room for the configured member, and installs, enables and starts its services.
    pub fn start(&self) -> Result<(), CliError> {
        let Some(existing) = Existing::read()? else {
            // Only a dry run gets here without the file.
            return self.step("install, enable and start the services", || Ok(()));
        };
        let config = &existing.config;
        if config.security.builtin_tls != Some(true) {
            return Err(refused(format!(
                "this host is already member {} of cluster {}, and was configured manually \
                 (security.builtin_tls is not set); see docs/guides/manual-install.md",
                existing.name, existing.cluster
            )));
        }
        // Later, a server in the data directory is the member's own.
        if !config.has_started() {
            unused::make_room(self, config.postgres.as_ref())?;
        }
        self.install_services(config)?;
        debian_tools::claim(self, config)?;
        let units: &[&str] = if existing.is_witness {
            &[systemd::DAEMON]
        } else {
            &[systemd::GUARD, systemd::DAEMON]
        };
        let mut pending = Vec::new();
        for &unit in units {
            if !systemd::is_enabled(unit)? || !systemd::is_active(unit)? {
                pending.push(unit);
            }
        }
        for unit in &pending {
            // A reload of systemd takes a second on a busy host, and the last one serves both units.
            let mut arguments = vec!["enable", "--now", unit];
            arguments.extend((pending.last() != Some(unit)).then_some("--no-reload"));
            self.step(&format!("enable and start {unit}"), || {
                let started = systemd::systemctl(&arguments);
                started.map(drop).map_err(with_journal)
            })?;
        }
        // A daemon that was started before this unit existed has not pulled it in.
        if !existing.is_witness && !systemd::is_active(SOCKET_UNIT)? && !self.dry_run {
            systemd::systemctl(&["start", SOCKET_UNIT])?;
        }
        Ok(())
    }

    /// Writes the files that the services need, without starting them.
    pub fn install_services(&self, config: &Effective) -> Result<(), CliError> {
        let is_first_start = !config.has_started();
        let guard_file = config_path("guard.env");
        if let Some(postgres) = &config.postgres {
            if is_first_start || !guard_file.exists() {
                let old = files::read(&guard_file)?.unwrap_or_default();
                let text =
                    guard_env::update(&old, &postgres.data_dir, &config.state_dir, postgres.user());
                self.write(&guard_file, &text, 0o644)?;
            }
            if let Some((path, text)) = debian::missing_apt_protection() {
                self.write(path, text, 0o644)?;
            }
            if is_first_start {
                for (path, text) in debian::settings(postgres)? {
                    self.write(&path, &text, 0o644)?;
                }
                self.create_parent(postgres)?;
            }
        } else if is_first_start && guard_file.exists() {
            let what = format!("move {} aside", guard_file.display());
            self.step(&what, || files::move_aside(&guard_file))?;
        }
        for (path, text) in systemd::missing_units(&self.binary_dir) {
            self.write(&path, &text, 0o644)?;
        }
        if self.changed() && !self.dry_run {
            systemd::systemctl(&["daemon-reload"])?;
        }
        Ok(())
    }

    /// Waits until the daemon has the cluster's CA, configures `clusterctl`, and returns a client
    /// with the admin token.
    pub async fn connect(&self) -> Result<Client, CliError> {
        let existing = Existing::read()?;
        let config = existing.ok_or_else(|| refused("clusterd.toml has been removed"))?;
        let config = config.config;
        let (mut waiting, mut has_shown_log) = (self.waiting()?, false);
        let published = loop {
            // After a rollback the daemon stays idle, so nothing else would end this wait.
            if let Some(cause) = files::read(&config.rollback_note())? {
                let text = format!("{}\n{AFTER_ROLLBACK}", cause.trim_end());
                return Err(CliError::new(ExitKind::Failed, text));
            }
            match Published::read(&config.state_dir) {
                Some(published) if !published.ca.is_empty() => break published,
                Some(_) if !self.changed() && config_path("ca.crt").exists() => {
                    return Err(refused(
                        "built-in TLS has been disabled; run `clusterctl tls enable`",
                    ));
                }
                Some(_) | None => waiting.pause("the cluster's CA certificate").await?,
            }
            if !has_shown_log && waiting.began.elapsed() >= SLOW_START {
                has_shown_log = true;
                eprintln!(
                    "Still waiting. clusterd has logged:\n{}",
                    systemd::journal()
                );
            }
        };
        let ca_file = config_path("ca.crt");
        self.write(&ca_file, &published.ca, 0o644)?;
        let token_file = config.security.admin_token_file.as_deref();
        let client_file = config_path("clusterctl.toml");
        match files::read(&client_file)? {
            None => {
                let paths = [
                    ("state_dir", Some(config.state_dir.as_path())),
                    ("tls_ca", Some(ca_file.as_path())),
                    ("token_file", token_file),
                ];
                self.write(
                    &client_file,
                    &client_config(&published.endpoints, &paths),
                    0o644,
                )?;
            }
            Some(text) if !text.contains("state_dir") => eprintln!(
                "clusterctl: warning: {} was kept; to have it generated, remove it and repeat \
                 this command",
                client_file.display()
            ),
            Some(_) => {}
        }
        Ok(Client::new(ClientConfig {
            state_dir: None,
            endpoints: published.endpoints,
            token: token_file
                .map(read_token)
                .transpose()?
                .map(|token| shared_secrets::current(&config.state_dir, Kind::AdminToken, token)),
            tls: Some(Tls {
                authority: published.ca.into_bytes(),
                identity: None,
                server_name: None,
            }),
        }))
    }

    /// Polls the status until `unmet` returns `None`. Otherwise it describes what is awaited.
    /// The wait ends early if `member`, which is this host's, keeps failing to start.
    pub async fn wait(
        &self,
        client: &Client,
        member: &str,
        mut unmet: impl FnMut(&v1::Status) -> Option<String>,
    ) -> Result<v1::Status, CliError> {
        let mut waiting = self.waiting()?;
        let mut failures = failures::Failures::default();
        loop {
            let awaited = match Box::pin(best_member(client)).await {
                Ok((_, status)) => match unmet(&status) {
                    Some(awaited) => {
                        failures.update(&status, member, Instant::now())?;
                        awaited
                    }
                    None => return Ok(status),
                },
                Err(error) if error.kind == ExitKind::Unreachable => {
                    format!("a response: {}", error.message)
                }
                Err(error) => return Err(error),
            };
            waiting.pause(&awaited).await?;
        }
    }

    /// Begins a wait. All waits share `--timeout`.
    pub fn waiting(&self) -> Result<Waiting, CliError> {
        let deadline = || Deadline::after(self.timeout);
        Ok(Waiting {
            deadline: *self.deadline.get_or_init(deadline),
            began: Instant::now(),
            restarts: restarts()?,
            polls: 0,
        })
    }

    /// Writes a file, unless it already has this text.
    fn write(&self, path: &Path, text: &str, mode: u32) -> Result<(), CliError> {
        if files::read(path)?.as_deref() == Some(text) {
            return Ok(());
        }
        let what = format!("write {}", path.display());
        self.step(&what, || files::write(path, text, mode))
    }

    /// The guard starts before the daemon and identifies the data directory by its parent.
    fn create_parent(&self, postgres: &PostgresTable) -> Result<(), CliError> {
        let Some(parent) = postgres.data_dir.parent().filter(|path| !path.exists()) else {
            return Ok(());
        };
        self.step(&format!("create {}", parent.display()), || {
            let owner = Account::by_name(postgres.user()).map_err(CliError::unexpected)?;
            links::create_directory(parent, 0o755, Some(&owner))
                .map_err(|cause| files::error("create", parent, cause))
        })
    }
}

/// A bounded wait for the local daemon.
pub struct Waiting {
    deadline: Deadline,
    began: Instant,
    restarts: u64,
    polls: u32,
}

impl Waiting {
    /// Sleeps until the next poll. Fails if the time is up or the daemon keeps exiting.
    pub async fn pause(&mut self, awaited: &str) -> Result<(), CliError> {
        self.polls += 1;
        if self.polls.is_multiple_of(8) && restarts()? > self.restarts + MAX_RESTARTS {
            let text = "clusterd keeps exiting; correct the cause and repeat this command";
            return Err(with_journal(CliError::new(ExitKind::Failed, text)));
        }
        if !self.deadline.next_poll(self.began).await {
            let text = format!(
                "still waiting for {awaited}; the services keep running, so repeat this command \
                 to continue"
            );
            return Err(with_journal(CliError::new(ExitKind::TimedOut, text)));
        }
        Ok(())
    }
}

fn restarts() -> Result<u64, CliError> {
    let count = systemd::property(systemd::DAEMON, "NRestarts")?;
    Ok(count.parse().unwrap_or(0))
}

fn with_journal(error: CliError) -> CliError {
    let (text, journal) = (error.message, systemd::journal());
    let text = format!("{text}\nThe end of `journalctl -u clusterd -u clusterd-guard`:\n{journal}");
    CliError::new(error.kind, text)
}

/// The text of `clusterctl.toml`.
pub fn client_config(endpoints: &[String], paths: &[(&str, Option<&Path>)]) -> String {
    let mut file = Table::new();
    file.insert("endpoints".to_owned(), Value::from(endpoints.to_vec()));
    for (key, path) in paths {
        if let Some(path) = path {
            file.insert((*key).to_owned(), path.display().to_string().into());
        }
    }
    format!("{CLIENT_HEADER}{file}")
}
