//! The permission table: who may call each RPC and HTTP route.
//!
//! A request that matches no row never reaches a handler.

use axum::http::Method;
use cluster_core::features::security::state::access::Role::{
    self, BackupOperator, DrOperator, Operator,
};

use super::Kind;

/// The class of an operation and who may request it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// A health check, open to all.
    Probe,
    /// Where the servers are and whether they work. Open to all, or to every role with
    /// `require_viewer`. A handler adds details only if there is no [`crate::api::gate::restriction`].
    Discover,
    /// Open to every role, and on the admin socket.
    Read,
    /// Returns data, logs or credentials to these roles and to admin.
    SensitiveRead(&'static [Role]),
    /// Changes something, for these roles and for admin.
    Change(&'static [Role]),
    /// An operator's change to this member alone, which needs no credentials on the admin socket.
    LocalChange,
    /// The handler verifies the cluster secret.
    Member,
    /// The handler verifies the paired site's signature.
    PairedSite,
    /// The path does not exist, but this similar one does.
    NotFound(&'static str),
    /// The operation does not exist.
    Unsupported,
}

impl Rule {
    pub(crate) fn kind(self) -> Kind {
        match self {
            Rule::Probe => Kind::Probe,
            Rule::Discover | Rule::Read => Kind::Read,
            Rule::SensitiveRead(_) => Kind::SensitiveRead,
            Rule::Change(_) | Rule::LocalChange => Kind::Change,
            Rule::Member | Rule::PairedSite => Kind::Member,
            Rule::NotFound(_) | Rule::Unsupported => Kind::Unknown,
        }
    }
}

pub(crate) const OPERATORS: &[Role] = &[Operator];

const OPERATE: Rule = Rule::Change(OPERATORS);
const BACK_UP: Rule = Rule::Change(&[BackupOperator, DrOperator]);
const DOWNLOAD: Rule = Rule::SensitiveRead(&[BackupOperator, DrOperator]);
const RECOVER: Rule = Rule::Change(&[DrOperator]);
const INSPECT: Rule = Rule::SensitiveRead(&[DrOperator]);
/// Settings, members and pairings decide who can connect to PostgreSQL, and a demotion names the
/// host that receives the replication password. Each is therefore as powerful as the admin token.
const ADMINISTER: Rule = Rule::Change(&[]);

/// Returns the rule of a gRPC request.
pub(crate) fn rpc(path: &str) -> Rule {
    let own = path.strip_prefix("/clusterd.v1.");
    let Some(rpc) = own.and_then(|name| name.split_once('/')) else {
        return match path {
            "/grpc.health.v1.Health/Check" | "/grpc.health.v1.Health/Watch" => Rule::Probe,
            "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo" => Rule::Discover,
            _ => Rule::Unsupported,
        };
    };
    match rpc {
        ("Raft" | "Peer" | "Survivors", _) => Rule::Member,
        ("Sites", "GetSiteReport") => Rule::PairedSite,

        ("Access", "WhoAmI")
        | ("Admin", "GetStatus" | "GetDsn" | "GetVersion")
        | ("Certificates", "GetTlsStatus")
        | ("Discovery", "Get" | "Watch") => Rule::Discover,

        ("Admin", "GetHistory" | "Explain" | "GetSettings" | "LocalMayRestart" | "ListBackups")
        | ("Drills", "ListDrills")
        | ("Events", "Follow")
        | ("Handoffs", "GetHandoff")
        | ("Poolers", "GetEndpoint" | "PollPrimary")
        | ("Restores", "Get" | "ListSandboxes")
        | ("Upgrades", "GetUpgrade")
        | ("Scrubs", "ListScrubs")
        | ("SiteRoles", "GetDemotion" | "ListDiverged")
        | ("Snapshots", "Get" | "List") => Rule::Read,

        ("Admin", "Ask" | "Pause" | "Resume")
        | ("Planned", "Schedule" | "Unschedule" | "BeginMaintenance" | "EndMaintenance")
        | ("Planned", "StopCluster" | "StartCluster")
        | ("Scrubs", "StartScrub") => OPERATE,
        ("Admin", "SetLogLevel" | "LocalLeave") => Rule::LocalChange,
        ("Admin", "LocalCollect") => Rule::SensitiveRead(OPERATORS),
        ("Diagnostics", "ListSessions") => Rule::SensitiveRead(OPERATORS),
        // Statements can contain rows, and passwords that not even a backup has.
        ("Diagnostics", "GetServerLog" | "ListStatements") => Rule::SensitiveRead(&[]),
        ("Admin", "CancelRequest") => Rule::Change(&[Operator, DrOperator]),

        ("Admin", "CreateBackup")
        | ("Repository", "VerifyBackup" | "CancelBackup" | "SwitchWal")
        | ("Snapshots", "Create" | "Cancel")
        | ("Restores", "StartSandbox" | "StopSandbox") => BACK_UP,
        ("Snapshots", "Download") | ("Restores", "Plan") => DOWNLOAD,

        ("Drills", "StartDrill" | "CancelDrill")
        | ("Handoffs", "ResetState" | "BeginHandoffStep" | "HandOffDatabase" | "CancelHandoff")
        | ("QuorumRecovery", "RecoverQuorum")
        | ("Restores", "Begin" | "Confirm" | "Undo" | "RestoreTables")
        | ("SiteRoles", "SwitchSite" | "AbortDemotion" | "ConfirmActive" | "DiscardDiverged") => {
            RECOVER
        }
        ("Audit", "ListAudit" | "ExportAudit" | "VerifyAudit")
        | ("Handoffs", "ReportTimestamp") => INSPECT,

        ("Access", "CreateToken" | "RevokeToken" | "BindCertificate" | "UnbindCertificate")
        | ("Admin", "ChangeSettings" | "AddMember" | "RemoveMember" | "ReplaceMember")
        | ("Admin", "Dissolve")
        | ("Certificates", "SetTlsMode" | "IssueCertificate" | "RotateAuthority")
        | ("Repository", "PruneBackups" | "PrepareRepository" | "ConfirmArchiving")
        | ("Upgrades", "CheckUpgrade" | "StartUpgrade" | "ConfirmUpgrade")
        | ("Upgrades", "UndoUpgrade" | "RedoUpgrade")
        | ("Secrets", "RotateSecret" | "StoreWebhook" | "TestWebhook")
        | ("SiteRoles", "DemoteSite")
        | ("Sites", "PairSite" | "UnpairSite") => ADMINISTER,
        ("Access", "ListCredentials") | ("Enrollment", "Enroll") | ("Sites", "DescribeSite") => {
            Rule::SensitiveRead(&[])
        }

        _ => Rule::Unsupported,
    }
}

/// Returns the rule of an HTTP request. Like the router, it selects by the first path segment,
/// ignores extra slashes at both ends, and does not decode percent escapes.
pub(crate) fn route(method: &Method, path: &str) -> Rule {
    let path = path.trim_matches('/');
    let (segment, rest) = path.split_once('/').unwrap_or((path, ""));
    match (method.as_str(), segment, rest) {
        ("POST", "switchover" | "failover" | "restart" | "reload" | "reinitialize", _)
        | ("DELETE", "switchover" | "restart", _) => OPERATE,
        ("PATCH" | "PUT", "config", _) => ADMINISTER,

        ("POST", "snapshot", "") => BACK_UP,
        ("GET" | "HEAD", "snapshot", _) if rest.ends_with(".tar") => DOWNLOAD,

        ("POST", "handoff", "report-timestamp") => INSPECT,
        ("POST", "handoff", _)
        | ("POST" | "DELETE", "site", "switchover")
        | ("POST" | "DELETE", "drills", "") => RECOVER,
        ("POST" | "DELETE", "site", _) => Rule::NotFound("/site/switchover"),
        (_, "drills", _) if !rest.is_empty() => Rule::NotFound("/drills"),

        ("GET" | "HEAD" | "OPTIONS", _, _) if OPEN_SEGMENTS.contains(&segment) => Rule::Discover,
        ("GET" | "HEAD" | "OPTIONS", _, _) if READ_SEGMENTS.contains(&segment) => Rule::Read,
        // As in Patroni, every other path is a health check.
        ("GET" | "HEAD" | "OPTIONS", _, _) => Rule::Probe,
        _ => Rule::Unsupported,
    }
}

/// The first path segments under which anyone may read more than a health check returns.
pub(crate) const OPEN_SEGMENTS: [&str; 6] =
    ["patroni", "cluster", "dsn", "metrics", "failsafe", "ui"];

/// Those under which a read needs a role.
pub(crate) const READ_SEGMENTS: [&str; 7] = [
    "config", "history", "site", "events", "snapshot", "handoff", "drills",
];

/// Whether `path` serves the metrics or the web page.
pub(crate) fn is_monitoring(path: &str) -> bool {
    matches!(path.trim_matches('/'), "metrics" | "ui" | "ui/state")
}
