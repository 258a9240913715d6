//! Takeover of a running PostgreSQL server: inspects it, prints a report, and makes it the
//! cluster's first primary with one restart.
//!
//! The Raft group forms while the old server is still serving. Until the server is stopped, its
//! data directory is not modified and no guard runs, because the guard kills any server in the
//! directory that it did not start. For the same reason, a normal start is refused while an
//! unmanaged server is running ([`ensure_no_unmanaged_server`]).

mod autostart;
mod checks;
mod context;
mod debian;
mod estimate;
mod first_start;
mod handover;
mod preflight;
mod report;
mod rollback;
mod sample;
mod standby;

use std::io::{BufRead as _, IsTerminal as _, Write as _};
use std::path::Path;

use anyhow::{Context, bail};
use cluster_host::error_chain;
use cluster_postgres::{PostgresOptions, ServerFacts, UnmanagedServer};

use crate::config::Config;
use crate::reconcile::durable::DurableRecord;
use checks::{AssessmentInput, Blocker, Findings};

pub(crate) use autostart::boot_problems;
pub use context::{RuntimeHold, TakeoverContext};
pub(crate) use debian::unregister_clusters;
pub use first_start::{RolledBack, StartGuard, remove_rollback_note};
pub use handover::TakeOver;
pub use preflight::config_problems;
pub use sample::sample;

/// How the daemon starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// The data directory belongs to this member, is empty, or holds a stopped server.
    Ordinary,
    /// An unmanaged server is running in it and will be taken over.
    TakeOver,
}

/// The result of inspecting the unmanaged server.
struct Inspection {
    old: UnmanagedServer,
    facts: ServerFacts,
    findings: Findings,
}

/// Checks that no unmanaged server is running in the data directory. Changes nothing.
///
/// # Errors
/// One is running, or the check failed.
pub fn ensure_no_unmanaged_server(config: &Config) -> anyhow::Result<()> {
    let Some(old) = unmanaged_server(config)? else {
        return Ok(());
    };
    let path = data_dir(config)?;
    bail!(
        "a PostgreSQL server that does not belong to this cluster is running in {} (PID {}, \
         port {}); nothing was changed. To preview a takeover, run clusterd --config FILE \
         --take-over --dry-run. Otherwise stop the server or set another postgres.data_dir",
        path.display(),
        old.pid,
        old.port,
    )
}

/// The mode for `--take-over`. The flag has no effect once the directory belongs to this member.
///
/// # Errors
/// No server is running in the data directory, so its settings cannot be read.
pub fn mode(config: &Config) -> anyhow::Result<Mode> {
    if is_ours(&config.state_dir)? {
        return Ok(Mode::Ordinary);
    }
    find(config).map(|_| Mode::TakeOver)
}

/// The server that runs in the data directory.
fn find(config: &Config) -> anyhow::Result<UnmanagedServer> {
    let path = data_dir(config)?;
    UnmanagedServer::find(path)?.with_context(|| {
        format!(
            "no PostgreSQL server is running in {}; start it so that its parameters, roles \
             and slots can be read (a standby must be streaming; an empty data directory \
             needs no --take-over)",
            path.display()
        )
    })
}

/// Prints what a takeover would do, and returns whether it is possible. Changes nothing. With
/// `assume_prepared`, the caller will enable `wal_log_hints` and disable the server's service.
///
/// # Errors
/// The old server could not be inspected.
pub async fn dry_run(config: &Config, assume_prepared: bool) -> anyhow::Result<bool> {
    let inspection = inspect_assuming(config, assume_prepared).await?;
    let inspection = preflight::try_start(config, &config.settings, inspection).await?;
    print!("{}", inspection.report(config));
    let is_possible = inspection.findings.blockers.is_empty();
    if assume_prepared {
        return Ok(is_possible);
    }
    println!(
        "\n{}",
        if is_possible && inspection.is_standby() {
            "This standby can be taken over. Run the same command here without --dry-run, \
             and run it on the primary's host last."
        } else if is_possible {
            "This server can be taken over. First start clusterd on every other member (with \
             --take-over where a standby is running), then run the same command here without \
             --dry-run."
        } else {
            "This server cannot be taken over until the problems above are fixed. Nothing \
             was changed."
        }
    );
    Ok(is_possible)
}

/// Inspects the server, prints the report, and asks for confirmation unless `is_confirmed`.
///
/// # Errors
/// A problem blocks the takeover, or the operator did not confirm.
pub async fn prepare(
    config: &Config,
    is_confirmed: bool,
    start_guard: StartGuard,
) -> anyhow::Result<TakeOver> {
    let inspection = preflight::inspect(config, &config.settings).await?;
    print!("{}", inspection.report(config));
    let _ = std::io::stdout().flush();
    inspection.ensure_no_blockers()?;
    if !is_confirmed {
        confirm(if inspection.is_standby() {
            "Take over this standby after its primary has been taken over?"
        } else {
            "Take over this server, with one restart?"
        })?;
    }
    Ok(TakeOver::new(inspection, start_guard))
}

/// Asks for confirmation on the terminal.
///
/// # Errors
/// There is no terminal, or the answer is not yes.
pub fn confirm(question: &str) -> anyhow::Result<()> {
    let (stdin, mut stderr) = (std::io::stdin(), std::io::stderr());
    if !stdin.is_terminal() {
        bail!("cannot ask for confirmation without a terminal; repeat the command with --yes");
    }
    write!(stderr, "\n{question} [y/N] ").context("could not write the prompt")?;
    let mut answer = String::new();
    stdin
        .lock()
        .read_line(&mut answer)
        .context("could not read the answer")?;
    if !["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str()) {
        bail!("not confirmed; nothing was changed");
    }
    Ok(())
}

impl Inspection {
    fn is_standby(&self) -> bool {
        self.facts.standby.is_some()
    }

    fn report(&self, config: &Config) -> String {
        report::report(config, &self.old, &self.facts, &self.findings)
    }

    fn ensure_no_blockers(&self) -> anyhow::Result<()> {
        Inspection::fail_on_blockers(self.findings.blockers.iter())
    }

    fn fail_on_blockers<'a>(blockers: impl Iterator<Item = &'a Blocker>) -> anyhow::Result<()> {
        let blockers: Vec<String> = blockers
            .map(|blocker| format!("{} (fix: {})", blocker.problem, blocker.fix))
            .collect();
        if blockers.is_empty() {
            return Ok(());
        }
        bail!("cannot take over the server: {}", blockers.join("; "))
    }
}

/// Reads the server's facts and assesses them.
async fn inspect_server(config: &Config) -> anyhow::Result<Inspection> {
    inspect_assuming(config, false).await
}

async fn inspect_assuming(config: &Config, is_prepared: bool) -> anyhow::Result<Inspection> {
    let own = own_postgres(config)?;
    if is_ours(&config.state_dir)? {
        bail!("nothing to take over: this member's data directory already belongs to the cluster");
    }
    let old = find(config)?;
    let major = cluster_postgres::binaries_major(&own.bin_dir, &own.os_user).await?;
    let (mut facts, unreadable) = match old.facts(&own.superuser).await {
        Ok(facts) => (facts, None),
        Err(error) => (
            ServerFacts::default(),
            Some(unreadable_blocker(own, &old, &error)),
        ),
    };
    let mut autostarts =
        autostart::find_autostarts(Path::new("/"), old.unit.as_deref(), &facts.config_file);
    if is_prepared {
        autostarts.clear();
        facts.has_wal_log_hints = true;
    }
    let findings = match unreadable {
        Some(blocker) => Findings {
            blockers: vec![blocker],
            ..Findings::default()
        },
        None => checks::assess(&AssessmentInput {
            config,
            postgres: own,
            facts: &facts,
            port: old.port,
            binaries_major: major.0,
            autostarts: &autostarts,
        }),
    };
    Ok(Inspection {
        old,
        facts,
        findings,
    })
}

fn unreadable_blocker(
    own: &PostgresOptions,
    old: &UnmanagedServer,
    error: &cluster_postgres::Error,
) -> Blocker {
    let socket = old
        .socket_dir
        .as_ref()
        .map_or("TCP".to_owned(), |path| path.display().to_string());
    Blocker {
        problem: format!(
            "user {} could not inspect the server as role `{}` over {socket}, port {}: {}",
            own.os_user,
            own.superuser,
            old.port,
            error_chain(error)
        ),
        fix: format!(
            "add `local all {} peer` as the first line of its pg_hba.conf and reload, or set \
             postgres.superuser to its superuser",
            own.superuser
        ),
    }
}

fn unmanaged_server(config: &Config) -> anyhow::Result<Option<UnmanagedServer>> {
    let Some(own) = &config.postgres else {
        return Ok(None);
    };
    let Some(old) = UnmanagedServer::find(&own.data_dir)? else {
        return Ok(None);
    };
    Ok((!is_ours(&config.state_dir)?).then_some(old))
}

/// Whether this member has ever had a data directory of the cluster.
fn is_ours(state_dir: &Path) -> anyhow::Result<bool> {
    let record = DurableRecord::open(state_dir)?.get();
    Ok(record.incarnation.is_some() || record.marker.is_some())
}

fn own_postgres(config: &Config) -> anyhow::Result<&PostgresOptions> {
    config
        .postgres
        .as_ref()
        .context("a witness has no PostgreSQL to take over")
}

fn data_dir(config: &Config) -> anyhow::Result<&Path> {
    Ok(&own_postgres(config)?.data_dir)
}
