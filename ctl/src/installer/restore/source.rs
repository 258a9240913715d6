//! Reads the repository for `init --restore`, and gives the daemon what it needs to restore it.

use std::path::{Path, PathBuf};

use cluster_core::features::restore::configuration::RestoreSource;
use clusterd_guard::privileges::Account;
use serde_json::json;

use crate::exit::CliError;
use crate::host::config::DROP_INS;
use crate::host::{config_path, files, process, refused, systemd, usage};
use crate::installer::args::RestoreArgs;

/// The drop-in of the restore, and the directory with copies of the operator's files. Both are removed
/// at the end.
const DROP_IN: &str = "init-restore.toml";
const COPIES: &str = "init-restore";

/// The drop-in and the directory of a private key that the restored schedules need.
const KEY_DROP_IN: &str = "backup-identity.toml";
const KEYS: &str = "keys";

pub(super) fn drop_in() -> PathBuf {
    config_path(DROP_INS).join(DROP_IN)
}

/// The credentials that the daemon was given, if any.
pub(super) fn credentials() -> Option<PathBuf> {
    Some(config_path(COPIES).join("credentials")).filter(|path| path.exists())
}

/// The operator's files by the name of their option. They are read once, because they may be pipes.
pub(super) struct Secrets(Vec<(&'static str, String)>);

impl Secrets {
    pub fn read(args: &RestoreArgs) -> Result<Secrets, CliError> {
        let mut secrets = Vec::new();
        for (name, path) in [
            ("credentials", &args.credentials),
            ("identity", &args.identity),
        ] {
            if let Some(path) = path {
                let text = cluster_host::text::read(path);
                let text = text.map_err(|error| {
                    usage(format!(
                        "--{name}: could not read {}: {error}",
                        path.display()
                    ))
                })?;
                secrets.push((name, text));
            }
        }
        Ok(Secrets(secrets))
    }

    /// Writes copies that only `user` can read.
    fn write(
        &self,
        directory: &Path,
        user: &str,
    ) -> Result<Vec<(&'static str, PathBuf)>, CliError> {
        let owner = Account::by_name(user).map_err(CliError::unexpected)?;
        let write = |(name, text): &(&'static str, String)| {
            files::write_state(directory, name, text, &owner)
                .map(|()| (*name, directory.join(name)))
        };
        self.0.iter().map(write).collect()
    }

    /// Replaces the daemon's copies, for example after temporary credentials have expired.
    pub fn install(&self, user: &str) -> Result<Vec<(&'static str, PathBuf)>, CliError> {
        self.write(&config_path(COPIES), user)
    }
}

/// Checks as `user` that the repository can be restored to the target. Changes nothing.
pub(super) fn inspect(
    args: &RestoreArgs,
    secrets: &Secrets,
    user: &str,
) -> Result<RestoreSource, CliError> {
    let run = Path::new("/run");
    let scratch = tempfile::Builder::new()
        .prefix("clusterctl-")
        .tempdir_in(run);
    let scratch = scratch.map_err(|cause| files::error("write to", run, cause))?;
    let traversable = std::os::unix::fs::PermissionsExt::from_mode(0o711);
    std::fs::set_permissions(scratch.path(), traversable)
        .map_err(|cause| files::error("change", scratch.path(), cause))?;
    let mut command = process::command_as(user, systemd::binary_dir()?.join("clusterd-backup"))?;
    // The daemon reaches the store with the proxy and the CA of its unit.
    let unit = systemd::property(systemd::DAEMON, "Environment")?;
    command.envs(systemd::daemon_environment(&unit)?);
    let kind = if args.take_over {
        "replacement"
    } else {
        "copy"
    };
    command.args(["source", "--new-cluster", kind]);
    command.args(
        args.repository
            .iter()
            .map(|it| format!("--repository={it}")),
    );
    command.args(args.to.iter().map(|it| format!("--to={it}")));
    command.args(args.database.map(|it| format!("--database={it}")));
    command.args(args.stop_at_gap.then_some("--stop-at-gap"));
    let copies = secrets.write(&scratch.path().join(COPIES), user)?;
    for (name, path) in &copies {
        command.arg(format!("--{name}")).arg(path);
    }
    let finished = process::finish(&mut command)?;
    if !finished.is_success {
        let mut text = finished.stderr.trim().to_owned();
        for (name, path) in copies {
            text = text.replace(&path.display().to_string(), &format!("(--{name})"));
        }
        return Err(refused(format!(
            "cannot restore, and nothing was changed: {text}"
        )));
    }
    serde_json::from_str(&finished.stdout).map_err(CliError::unexpected)
}

/// Configures the restore. A replacement also archives from its first moment, which leaves no gap.
pub(super) fn configure(
    args: &RestoreArgs,
    source: &RestoreSource,
    secrets: &Secrets,
    user: &str,
) -> Result<(), CliError> {
    let (repository, recovery) = (
        &source.origin.repository,
        &source.configuration.settings.recovery,
    );
    let mut restore = json!({
        "repository": repository,
        "take_over": args.take_over,
        "stop_at_gap": args.stop_at_gap,
    });
    if let Some(time) = &source.time {
        restore["to"] = json!(time);
    }
    if let Some(database) = args.database {
        restore["database"] = json!(database);
    }
    let mut backup = json!({
        "repository": repository,
        "recipients": recovery.backup_recipients,
        "stream_interval": format!("{}ms", recovery.backup_stream_interval_ms),
    });
    remove()?;
    // This also creates the configuration directory, which root must own.
    files::write(&drop_in(), "", 0o644)?;
    for (name, path) in secrets.install(user)? {
        restore[name] = json!(path);
    }
    if let Some(path) = credentials() {
        backup["credentials"] = json!(path);
    }
    let mut file = json!({ "bootstrap": { "restore": restore } });
    if args.take_over {
        file["backup"] = backup;
        let schedules = [
            &recovery.verify_schedule,
            &recovery.prune_schedule,
            &recovery.restore_drill_schedule,
        ];
        if schedules.iter().any(|it| !it.is_off()) {
            keep_identity(secrets, user, repository)?;
        }
    }
    write_drop_in(&drop_in(), &file)
}

/// The key is not shared, because the lost cluster may have kept it off its other members on purpose.
fn keep_identity(secrets: &Secrets, user: &str, repository: &str) -> Result<(), CliError> {
    let identity = Secrets(
        secrets
            .0
            .iter()
            .filter(|(name, _)| *name == "identity")
            .cloned()
            .collect(),
    );
    for (_, path) in identity.write(&config_path(KEYS), user)? {
        eprintln!(
            "- keep the private key in {0}, for scheduled verification and pruning; hosts that join \
             lack it until you run `clusterctl backup enable {1} --identity {0}` here",
            path.display(),
            cluster_host::shell::quote(repository)
        );
        write_drop_in(
            &config_path(DROP_INS).join(KEY_DROP_IN),
            &json!({ "backup": { "identity": path } }),
        )?;
    }
    Ok(())
}

fn write_drop_in(path: &Path, tables: &serde_json::Value) -> Result<(), CliError> {
    let text = toml::to_string(tables).map_err(CliError::unexpected)?;
    files::write(
        path,
        &format!("# Written by clusterctl init.\n{text}"),
        0o644,
    )
}

/// Removes the drop-in and the files that it names.
pub(super) fn remove() -> Result<(), CliError> {
    files::remove(&drop_in())?;
    let copies = config_path(COPIES);
    let removed = cluster_host::files::if_exists(std::fs::remove_dir_all(&copies));
    removed
        .map(drop)
        .map_err(|cause| files::error("remove", &copies, cause))
}
