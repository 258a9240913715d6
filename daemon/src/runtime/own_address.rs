//! Follows a change of this host's address, and maintains the check `address-changed`.
//!
//! A starting daemon runs `clusterctl local move` while it is still root and listens nowhere. A running
//! one reloads itself to get there.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use cluster_core::base::address::Address;
use cluster_core::base::check::CheckResult;
use cluster_core::base::finding::Code;
use cluster_core::features::membership::own_address::{
    Assignment, Interface, Machine, Placement, placement,
};
use cluster_host::atomic_file::{self, Options};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::config::Config;
use crate::features::status::tasks::readiness::MOVE_REMEDY;
use crate::raft::{AddressChange, ClusterStore};
use crate::reconcile::background::Findings;
use crate::sys::timers::interval;
use crate::sys::{hardware, telemetry};

/// The last [`Assignment`], in the state directory.
const FILE: &str = "address.json";
/// The leader must learn of a standby's move before it blames the primary for the silence.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// How often the interfaces are read while this member is in a quorum.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// How long a new address must last, because an interface gets its addresses one by one.
const SETTLING_TIME: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// What this process knows about its member's address.
#[derive(Clone, Default)]
pub struct OwnAddress {
    /// `None` for a host name, which follows DNS.
    address: Option<IpAddr>,
    machine: Machine,
    file: PathBuf,
    last: Option<Assignment>,
    /// What `local move` has printed, or why it has failed, if this process has run it.
    moved: Option<Result<String, String>>,
}

impl OwnAddress {
    /// Puts this host's new address into the configuration at `path`, if it has one. Call this before
    /// dropping privileges.
    pub fn follow(config: &Config, path: &Path) -> OwnAddress {
        let file = config.state_dir.join(FILE);
        let stored = std::fs::read(&file).unwrap_or_default();
        let mut own = OwnAddress {
            address: listed_address(config),
            machine: hardware::machine(),
            file,
            last: serde_json::from_slice(&stored).ok(),
            moved: None,
        };
        if let Ok(interfaces) = hardware::interfaces()
            && let Placement::Replaced(new) = own.placement(&interfaces)
        {
            let moved = run_move(config, path, new)
                .map_err(|error| format!("could not move to {new}: {error:#}"));
            match &moved {
                Ok(_) => own.address = Some(new),
                // The daemon exits before it can report this if it listens on the old address.
                Err(error) => telemetry::print_error(error),
            }
            own.moved = Some(moved);
        }
        own
    }

    /// Whether [`OwnAddress::follow`] may have changed the configuration.
    pub fn needs_reload(&self) -> bool {
        self.moved.is_some()
    }

    fn placement(&self, interfaces: &[Interface]) -> Placement {
        self.address.map_or(Placement::Unchanged, |address| {
            placement(address, self.last.as_ref(), &self.machine, interfaces)
        })
    }

    /// Runs until the runtime ends.
    pub(super) async fn watch(mut self, store: ClusterStore, findings: Arc<Findings>) {
        let mut delay = SETTLING_TIME;
        match &self.moved {
            Some(Ok(output)) => {
                tracing::warn!(%output, "moved this member to its host's new address");
            }
            Some(Err(_)) => delay = RETRY_DELAY,
            None => {}
        }
        let mut tick = interval(REPORT_INTERVAL);
        let (mut current, mut since) = (Placement::Unchanged, Instant::now());
        let mut idle_until = since;
        loop {
            findings.set_check(Code::AddressChanged, self.check(current, &store));
            tick.tick().await;
            let is_in_quorum = store.is_in_quorum();
            if self.address.is_none() || is_in_quorum && Instant::now() < idle_until {
                continue;
            }
            let Ok(Ok(interfaces)) = spawn_blocking(hardware::interfaces).await else {
                continue;
            };
            if is_in_quorum {
                idle_until = Instant::now() + IDLE_INTERVAL;
            }
            // A copy that starts on an isolated network must not become the address's holder.
            if is_in_quorum || matches!(self.moved, Some(Ok(_))) {
                self.record(&interfaces, &vips(&store)).await;
            }
            let found = self.placement(&interfaces);
            if found != current {
                (current, since) = (found, Instant::now());
                if let Placement::Lost(cause) = found {
                    tracing::warn!(%cause, "this host has lost its address and cannot move by itself");
                }
            } else if matches!(current, Placement::Replaced(_)) && since.elapsed() >= delay {
                (since, delay) = (Instant::now(), RETRY_DELAY);
                if let Err(error) = kill(Pid::this(), Signal::SIGHUP) {
                    tracing::warn!(%error, "could not reload for this host's new address");
                }
            }
        }
    }

    /// Stores the assignment if it has changed. Without the file, a move needs an operator.
    async fn record(&mut self, interfaces: &[Interface], vips: &[IpAddr]) {
        let find = |address| Assignment::find(address, &self.machine, interfaces, vips);
        let found = self.address.and_then(find);
        let Some(found) = found.filter(|it| self.last.as_ref() != Some(it)) else {
            return;
        };
        let (file, json) = (self.file.clone(), serde_json::to_vec(&found));
        let write =
            move || -> io::Result<()> { atomic_file::replace(&file, &json?, Options::private()) };
        let written = spawn_blocking(write).await;
        match written.unwrap_or_else(|error| Err(error.into())) {
            Ok(()) => self.last = Some(found),
            // The check `state-volume` reports the cause.
            Err(error) => tracing::debug!(%error, "could not record this host's address"),
        }
    }

    fn check(&self, current: Placement, store: &ClusterStore) -> Option<CheckResult> {
        let lost = |cause: &str| {
            let address = self.address?;
            let message = format!("this host no longer has the address {address}, and {cause}");
            Some(CheckResult::failed(message, MOVE_REMEDY))
        };
        match (current, &self.moved) {
            (Placement::Replaced(_), Some(Err(error))) => lost(error),
            (Placement::Replaced(new), _) => lost(&format!("is about to move to {new}")),
            // The others still reach a member in a quorum, so the address now leads here through NAT.
            (Placement::Lost(obstacle), _) if !store.is_in_quorum() => lost(&obstacle.to_string()),
            (Placement::Lost(_) | Placement::Unchanged, _) => {
                store.address_change().map(unfinished)
            }
        }
    }
}

fn listed_address(config: &Config) -> Option<IpAddr> {
    let own = config.members.iter().find(|it| it.name == config.name)?;
    own.address.parse::<Address>().ok()?.ip()
}

fn vips(store: &ClusterStore) -> Vec<IpAddr> {
    let state = Arc::clone(&store.state().state);
    let hosts = state.settings.endpoint.iter().flat_map(|it| it.hosts());
    hosts.filter_map(|host| host.parse().ok()).collect()
}

/// Returns the command's changes and warnings.
fn run_move(config: &Config, path: &Path, new: IpAddr) -> anyhow::Result<String> {
    let program = cluster_host::executable::path()?.with_file_name("clusterctl");
    let output = Command::new(&program)
        .args(["local", "move", "--config"])
        .arg(path)
        .arg(format!("{}={new}", config.name))
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("could not run {}", program.display()))?;
    let text = String::from_utf8_lossy(&output.stderr);
    let lines: Vec<&str> = text.lines().collect();
    anyhow::ensure!(
        output.status.success(),
        "{}",
        lines.last().copied().unwrap_or("the command has failed")
    );
    Ok(lines.join("; "))
}

fn unfinished(change: AddressChange) -> CheckResult {
    match change {
        AddressChange::Recent(address) => CheckResult::failed(
            format!("connections are changing to {address}"),
            "wait a few seconds",
        ),
        AddressChange::Unconfirmed(address) => CheckResult::failed(
            format!("this host has moved to {address}, but has not found a quorum since"),
            MOVE_REMEDY,
        ),
    }
}
