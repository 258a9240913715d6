//! `init --restore`: creates a cluster whose only member is this host from a backup repository.
//!
//! The daemon restores, so the work continues if this command is interrupted. A repeated command
//! follows it, and then removes the restore from the configuration.

mod source;

use std::time::Duration;

use cluster_core::base::durability::Mode;
use cluster_core::features::restore::configuration::RestoreSource;
use cluster_core::features::restore::state::origin::BOOTSTRAP_MARKER;
use cluster_core::features::settings::libraries;
use cluster_host::installation;
use cluster_proto::v1;
use tokio::time::Instant;

use super::args::Init;
use super::follow::context;
use super::init::{self, RESTORING, UNFINISHED};
use crate::context::Context;
use crate::exit::CliError;
use crate::features::backups::args::{EnableBackups, Rollout};
use crate::features::backups::commands::enable;
use crate::host::config::{Candidate, Effective};
use crate::host::{
    self, Existing, GRPC_PORT, Host, Member, Peer, Postgres, config_path, files, refused, systemd,
    usage,
};
use crate::options::{ChangeArgs, Global};
use crate::output::confirm;
use source::Secrets;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// The keys of `[postgres]` that the repository may supply. None of them names a command.
const NAMES: [&str; 5] = [
    "superuser",
    "replication_user",
    "rewind_user",
    "app_database",
    "app_user",
];

/// One run of the command.
struct Restore<'a> {
    global: &'a Global,
    args: &'a Init,
    host: Host,
    secrets: Secrets,
    /// The content of [`UNFINISHED`] for these flags.
    marker: String,
}

/// Runs the command.
pub(super) async fn run(global: &Global, args: &Init) -> Result<(), CliError> {
    let is_stanza = args
        .restore
        .repository
        .iter()
        .any(|it| it.starts_with("pgbackrest:"));
    if is_stanza && args.restore.take_over && args.restore.credentials.is_some() {
        return Err(usage(
            "with --take-over, pgBackRest's configuration must be in its default location; omit --credentials",
        ));
    }
    let secrets = Secrets::read(&args.restore)?;
    let (host, existing) = init::open(args)?;
    let marker = format!("{RESTORING}{}\n", serde_json::json!(args.restore));
    let restore = Restore {
        global,
        args,
        host,
        secrets,
        marker,
    };
    let name = match (init::unfinished(existing.as_ref())?, existing) {
        (_, None) => restore.configure()?,
        (Some(begun), Some(existing)) if begun.starts_with(RESTORING) => {
            restore.resume(&existing.config, &begun)?;
            existing.name
        }
        (_, Some(Existing { name, cluster, .. })) => {
            return Err(refused(format!(
                "this host is already member {name} of cluster {cluster}, so nothing was restored; \
                 `clusterctl invite` adds hosts, and `clusterctl restore` restores a running cluster"
            )));
        }
    };
    let host = &restore.host;
    host.start()?;
    if args.host.dry_run {
        return host
            .with_sizing(init::dry_run_report(&name, true))
            .write(global.output);
    }
    eprintln!("Waiting for the restore");
    let own = context(global, Box::pin(host.connect()).await?);
    let mut shown = Instant::now();
    let awaited = |status: &v1::Status| {
        if let Some(member) = status
            .member(&name)
            .filter(|_| shown.elapsed() >= PROGRESS_INTERVAL)
        {
            match member.busy.as_ref().map(|busy| busy.detail.as_str()) {
                Some("") => eprintln!("{name}: preparing the restore"),
                detail => eprintln!("{name}: {}", detail.unwrap_or(&member.verdict)),
            }
            shown = Instant::now();
        }
        init::awaited_primary(status)
    };
    Box::pin(host.wait(&own.client, &name, awaited)).await?;
    Box::pin(init::require_tls(host, &own.client)).await?;
    Box::pin(restore.finish(&own, &name)).await
}

impl Restore<'_> {
    /// Checks the repository and this host, and writes the configuration. Returns the member's name.
    fn configure(&self) -> Result<String, CliError> {
        let (host, args) = (&self.host, self.args);
        let name = host::member_name(&args.host)?;
        let address = host::address(&args.host, None)?;
        let allowed = init::clients::rules(&args.allow)?;
        let mut member = Member {
            cluster: "main".to_owned(),
            name: name.clone(),
            preset: None,
            members: vec![Peer {
                name: name.clone(),
                peer: host::endpoint(&address, GRPC_PORT),
                is_witness: false,
            }],
            database: Some(init::new_database(Postgres::find(&args.host, None)?)),
            keys: toml::Table::new(),
        };
        let config = Candidate::new(&member, &host::Secrets::generate())?.effective()?;
        let source = source::inspect(&args.restore, &self.secrets, user(&config))?;
        let (saved, postgres) = (
            &source.configuration,
            Postgres::find(&args.host, Some(source.major))?,
        );
        let is_saved = !saved.names.is_empty();
        let clients = if allowed.is_empty() && !is_saved {
            init::clients::default_rules(&address)?
        } else {
            allowed
        };
        let mut database = init::new_database(postgres);
        // The restored data gets no application role or database that the original lacked.
        let names = saved
            .names
            .iter()
            .filter(|(key, _)| NAMES.contains(&key.as_str()));
        database.keys = names
            .map(|(key, name)| (key.clone(), name.as_str().into()))
            .collect();
        if is_saved {
            (database.port, database.hba) = (saved.port, saved.hba.clone());
        }
        let reach = super::join::member::reach_keys(&saved.reach, member.own_host()?);
        database.keys.extend(reach);
        member.database = Some(database);
        let inherited = (is_saved && args.restore.take_over).then(|| saved.cluster.clone());
        member.cluster = args.cluster.clone().or(inherited).unwrap_or(member.cluster);
        member.preset = args
            .preset
            .clone()
            .or(Some(saved.settings.preset.as_str().to_owned()));
        describe(&source);
        if is_saved {
            host.size_restored(&mut member, &saved.settings.parameters)?;
        } else {
            host.size_database(&mut member)?;
        }
        init::clients::admit(&mut member, &clients, &saved.settings.rows())?;
        host.check(&member)?;
        self.ask()?;
        self.begin(&source, &config)?;
        host.configure(&member, &init::secrets()?)?;
        Ok(name)
    }

    /// Continues, or starts again if the flags differ, for example with an earlier target after a failure.
    fn resume(&self, config: &Effective, begun: &str) -> Result<(), CliError> {
        self.host.mark_changed();
        if begun == self.marker {
            if source::drop_in().exists() && !self.args.host.dry_run {
                self.secrets.install(user(config))?;
            }
            return Ok(());
        }
        require_no_data(config)?;
        let source = source::inspect(&self.args.restore, &self.secrets, user(config))?;
        describe(&source);
        self.ask()?;
        let stop = || systemd::systemctl(&["stop", systemd::DAEMON]).map(drop);
        self.host.step("stop the earlier restore", stop)?;
        require_no_data(config)?;
        self.begin(&source, config)
    }

    fn ask(&self) -> Result<(), CliError> {
        if !self.args.restore.take_over || self.args.host.dry_run || self.global.yes {
            return Ok(());
        }
        confirm::require_terminal(false, "init --take-over")?;
        confirm::prompt(
            "The old cluster must be gone for good: it can no longer archive WAL to this repository.",
        )
    }

    fn begin(&self, source: &RestoreSource, config: &Effective) -> Result<(), CliError> {
        self.host.step("configure the restore", || {
            // No flags match this, in case the command is interrupted.
            files::write(&config_path(UNFINISHED), RESTORING, 0o644)?;
            source::configure(&self.args.restore, source, &self.secrets, user(config))?;
            files::write(&config_path(UNFINISHED), &self.marker, 0o644)
        })
    }

    /// Makes the repository a setting if it was taken over, and removes the restore from the configuration.
    async fn finish(&self, own: &Context, name: &str) -> Result<(), CliError> {
        let (host, args) = (&self.host, self.args);
        if args.restore.take_over && source::drop_in().exists() {
            let reason = Some("clusterctl init --restore".to_owned());
            let enable = EnableBackups {
                repository: args.restore.repository.clone().unwrap_or_default(),
                credentials: source::credentials(),
                host_role: false,
                recipient: Vec::new(),
                identity: None,
                copy: None,
                copy_credentials: None,
                take_over: false,
                rollout: Rollout {
                    change: ChangeArgs {
                        dry_run: false,
                        reason,
                    },
                    timeout: args.host.timeout,
                },
            };
            Box::pin(enable::adopt(own, &enable)).await?;
        }
        host.step("remove the restore from the configuration", || {
            files::remove(&source::drop_in())?;
            // Until then, the daemon uses the files that the drop-in names.
            systemd::reload_daemon()?;
            source::remove()
        })?;
        let status = Box::pin(host.wait(&own.client, name, init::awaited_primary)).await?;
        host.forbid_forming()?;
        let mut existing =
            Existing::read()?.ok_or_else(|| refused("clusterd.toml has been removed"))?;
        if let Some(postgres) = &mut existing.config.postgres {
            // Restored roles keep their passwords.
            postgres.app_password_file = None;
        }
        Box::pin(init::conclude(
            self.global,
            host,
            &own.client,
            &existing,
            &status,
        ))
        .await
    }
}

fn user(config: &Effective) -> &str {
    config.postgres.as_ref().map_or("postgres", |it| it.user())
}

/// Fails once the daemon has completed its data directory.
fn require_no_data(config: &Effective) -> Result<(), CliError> {
    let is_filled = config
        .postgres
        .iter()
        .any(|it| !matches!(installation::data_version(&it.data_dir), Ok(None)));
    let marker = files::read(&config.state_dir.join("postgres").join(BOOTSTRAP_MARKER))?;
    if config.has_started() && is_filled && marker.is_none() {
        return Err(refused(
            "the earlier restore has finished; repeat the command with its flags",
        ));
    }
    Ok(())
}

fn describe(source: &RestoreSource) {
    let (origin, saved) = (&source.origin, &source.configuration);
    let target = source.time.as_deref().unwrap_or("the end of the archive");
    eprintln!(
        "Restore PostgreSQL {} from backup {} up to {target}",
        source.major, origin.backup
    );
    let mut notes = vec![
        if origin.takes_over {
            format!(
                "this cluster replaces the old one, and continues its backups in {}",
                origin.repository
            )
        } else {
            "this cluster is a copy, without backups until `clusterctl backup enable` names another repository".to_owned()
        },
        "roles keep their passwords, and subscriptions are disabled".to_owned(),
        "any jobs of pg_cron, pg_partman and TimescaleDB wait for `clusterctl restore confirm`"
            .to_owned(),
    ];
    if let Some(role) = saved.names.get("app_user") {
        notes.push(format!(
            "{} is not restored. `clusterctl secret rotate app-password --from-file FILE` writes it \
             and also sets the password of {role}, so FILE must hold the one that applications use",
            config_path("app-password").display()
        ));
    }
    let shared = saved
        .settings
        .parameters
        .get_key_value(libraries::PARAMETER);
    for (name, list) in saved.parameters.iter().chain(shared) {
        notes.push(format!(
            "{name} is restored; install these on every host: {list}"
        ));
    }
    if saved.settings.mode == Mode::Strict || saved.settings.return_to_strict {
        notes.push(
            "the mode is sync until enough standbys have joined, and then returns to strict"
                .to_owned(),
        );
    }
    for note in notes.iter().chain(&source.notes) {
        eprintln!("  - {note}");
    }
}
