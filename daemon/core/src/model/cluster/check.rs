//! Results of the health and failover readiness checks that each member runs on itself.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::lease::Preset;

/// Name of the check of the volume that holds `state_dir`.
pub const STATE_VOLUME: &str = "state-volume";

/// Name of the check of the write probes on the data and WAL volumes.
pub const DATA_VOLUME: &str = "data-volume";

/// Name of the check that fails while a standby cannot connect to its upstream.
pub const STREAMING: &str = "streaming";
/// Whether a member of a passive site has the PostgreSQL version to which the active one was upgraded.
pub const UPGRADE_BINARIES: &str = "upgrade-binaries";

/// Name of the check that opens a replication connection to the upstream.
pub const REPLICATION_LOGIN: &str = "replication-login";

/// Name of the check that connects to the ports of the other members.
pub const MEMBER_LINKS: &str = "member-links";

/// Name of the check that exists while a member dials an address that is known to be outdated.
pub const OUTDATED_ADDRESS: &str = "outdated-address";

/// Name of the check that exists while a member's own address has changed, and the others may not
/// know the new one.
pub const ADDRESS_CHANGED: &str = "address-changed";

/// Name of the check that a standby can be promoted if its tags allow that.
pub const PROMOTABLE: &str = "promotable";

/// Name of the check that exists while the last run of a hook has failed.
pub const CALLBACK_FAILED: &str = "callback-failed";

/// Name of the check that fails while the other members cannot connect to this one.
pub const INBOUND_CALLS: &str = "inbound-calls";

/// Name of the check that fails while a member cannot write to its backup repository.
pub const REPOSITORY: &str = "repository";

/// Name of the check that fails while a member lacks the cluster's backup configuration, or has
/// another one. Like [`REPOSITORY`], it runs on standbys too.
pub const BACKUP_CONFIGURATION: &str = "backup-configuration";

/// Name of the check that fails while a member's data is corrupt.
pub const DATA_INTEGRITY: &str = "data-integrity";

/// Name of the check that fails while an action of the member loop keeps failing.
pub const LAST_ACTION: &str = "last-action";
/// The check that fails while a standby cannot rejoin without an operator.
pub const REJOIN_CHECK: &str = "rejoin";

/// Name of the check that finds a certificate that the member's own CA file does not cover.
pub const CERTIFICATE_CHAIN: &str = "certificate-chain";

/// Name of the check that finds a certificate that expires soon.
pub const CERTIFICATE_EXPIRY: &str = "certificate-expiry";

/// Name of the check that finds links and mounts that some operations cannot preserve.
pub const DATA_LAYOUT: &str = "data-layout";

/// Name of the check that finds `pg_hba.conf` lines that can never match.
pub const HBA_ORDER: &str = "hba-order";

/// Name of the check that fails while a slot that must survive a failover is lost, or would be.
pub const SLOT_UNUSABLE: &str = "slot-unusable";

/// Name of the check that finds slots that a change of primary leaves, or has left, behind.
pub const UNMANAGED_SLOTS: &str = "unmanaged-slots";

/// Name of the check that fails while too few slots or WAL senders are free for the members.
pub const REPLICATION_CAPACITY: &str = "replication-capacity";

/// Name of the check that fails while a failover could lose rows that a subscription has confirmed.
pub const SUBSCRIPTION_DURABILITY: &str = "subscription-durability";

/// Name of the check that resolves the host names of the paired site.
pub const PAIRED_ADDRESSES: &str = "paired-addresses";

/// Name of the check that exists while a member cannot reach the paired site. It is advisory, because
/// it must not hold up a handoff. The verdict counts it as `site-unreachable`.
pub const SITE_LINK: &str = "site-link";

/// Name of the check that exists while a site with TLS does not verify the other site.
pub const SITE_TLS: &str = "site-tls";

/// Code of the problem that the passive site does not replicate or could not take over.
pub const SITE_NOT_READY: &str = "site-not-ready";

/// Code of the warning that lists the failed checks of the paired site.
pub const SITE_CHECKS: &str = "site-checks-failed";

/// Code of the warning that a setting differs between the sites.
pub const SITE_SETTINGS: &str = "site-settings-differ";

/// Name of the check that finds overridden parameters, and `ALTER SYSTEM` on only some members.
pub const PARAMETER_OVERRIDES: &str = "parameter-overrides";

/// Name of the check that reports the latest pass of prewarming.
pub const PREWARM: &str = "prewarm";

/// Name of the check that compares a standby's replay backlog with the RTO.
pub const REPLAY_BACKLOG: &str = "replay-backlog";

/// Name of the check that reports tables that a new primary could not analyze.
pub const TABLE_STATISTICS: &str = "table-statistics";

/// Name of the check that exists while clients use every connection slot that is not reserved.
pub const CONNECTION_SLOTS: &str = "connection-slots";

/// Name of the check that fails while a commit can be acknowledged within the primary's zone.
pub const SINGLE_ZONE: &str = "single-zone";
/// Name of the warning that `sync_standbys` tolerates fewer failures than the Raft quorum does.
pub const FAULT_TOLERANCE: &str = "fault-tolerance";
/// Name of the check that exists while a task of the daemon has failed recently.
pub const DAEMON_TASKS: &str = "daemon-tasks";

/// Whether the named check finds problems that do not impair this cluster. They are warnings that
/// affect neither its health nor its readiness.
pub fn is_advisory(name: &str) -> bool {
    [
        CERTIFICATE_CHAIN,
        CERTIFICATE_EXPIRY,
        CONNECTION_SLOTS,
        DATA_LAYOUT,
        FAULT_TOLERANCE,
        HBA_ORDER,
        PAIRED_ADDRESSES,
        super::host::POSTGRES_VERSION,
        PARAMETER_OVERRIDES,
        PREWARM,
        REPLAY_BACKLOG,
        SITE_CHECKS,
        SITE_LINK,
        SITE_SETTINGS,
        SITE_TLS,
        TABLE_STATISTICS,
        UNMANAGED_SLOTS,
    ]
    .contains(&name)
}

/// Longest message in a report, in bytes. Reports are sent several times a second.
const MAX_MESSAGE_BYTES: usize = 600;

/// The latest result of one check. A check that has not run has no result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CheckResult {
    /// The check ran and found no problem.
    Passed,
    /// The check found a problem.
    Failed(Problem),
}

/// A problem as shown to the operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// What is wrong, including PostgreSQL's own error line if there is one.
    pub message: String,
    /// What happens next, or what the operator should do.
    pub remedy: String,
}

impl CheckResult {
    /// A failure. The message is reduced to one line of bounded length.
    pub fn failed(message: impl AsRef<str>, remedy: impl Into<String>) -> CheckResult {
        let words = message
            .as_ref()
            .split(|c: char| c.is_whitespace() || c.is_control())
            .filter(|word| !word.is_empty());
        let mut message = words.collect::<Vec<_>>().join(" ");
        if message.len() > MAX_MESSAGE_BYTES {
            // An error chain starts with the operation and ends with the cause: keep both.
            let head = message.floor_char_boundary(MAX_MESSAGE_BYTES / 3);
            let tail = message.ceil_char_boundary(message.len() - MAX_MESSAGE_BYTES * 2 / 3);
            message.replace_range(head..tail, " … ");
        }
        CheckResult::Failed(Problem {
            message,
            remedy: remedy.into(),
        })
    }

    /// A failure that lists the problems, or a pass if there are none.
    pub fn of(problems: &[String], remedy: &str) -> CheckResult {
        if problems.is_empty() {
            CheckResult::Passed
        } else {
            CheckResult::failed(problems.join("; "), remedy)
        }
    }

    /// The problem, if the check failed.
    pub fn problem(&self) -> Option<&Problem> {
        match self {
            CheckResult::Passed => None,
            CheckResult::Failed(problem) => Some(problem),
        }
    }
}

/// Whether a primary keeps the lease of `preset` through a change of Raft leader, if an election
/// takes up to `election`: `D − K_soft ≥ 2·E + 3·R`.
pub fn lease_survives(preset: Preset, election: Duration) -> bool {
    let times = preset.times();
    times.lease.saturating_sub(times.stop_soft) >= election * 2 + times.renew * 3
}
