//! The declaration of every check and problem. The kebab-case names are released.

/// How the findings of a code are treated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Property {
    /// A warning, which affects neither the verdict nor readiness.
    Advisory,
    /// Webhooks report it although it is only a warning.
    Notifies,
    /// Its cause and remedy never quote a path or a server error.
    Public,
    /// It explains why there is no primary.
    NoPrimary,
    /// It needs an operator at once, even if there is a primary.
    Critical,
    /// It also appears when the upstream server is down.
    Connection,
    /// It is expected on a member while routine work restarts that member's server or daemon.
    Transient,
    /// It is expected anywhere while the members apply a change one after another.
    Rollout,
    /// After routine work, PostgreSQL can need over a minute to end it, so webhooks wait longer.
    Slow,
}

macro_rules! codes {
    ($($code:ident [$($property:ident)*] $title:literal,)+) => {
        /// The kind of a finding, which is also the name of the check that reports it.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::EnumString, strum::IntoStaticStr)]
        #[strum(serialize_all = "kebab-case")]
        pub enum Code {
            $(#[doc = $title] $code,)+
        }

        impl Code {
            /// The title, in which `{}` stands for the member.
            pub(super) fn title(self) -> &'static str {
                match self {
                    $(Code::$code => $title,)+
                }
            }

            /// Whether it is declared with this property.
            pub fn has(self, property: Property) -> bool {
                let all: &[Property] = match self {
                    $(Code::$code => &[$(Property::$property),*],)+
                };
                all.contains(&property)
            }
        }
    };
}

codes! {
    // The cluster.
    Quorum [Public] "The Raft quorum has no spare voter",
    Primary [Public NoPrimary] "No primary accepts writes",
    FailoverBlocked [Public NoPrimary] "Failover is blocked because it could lose acknowledged commits",
    StandbyLeader [Public Critical] "There is no standby leader",
    SynchronousStandbys [Public Critical] "There are too few synchronous standbys",
    Failover [Public] "Automatic failover is not possible",
    SingleZone [] "Commits may be stored in only one zone",
    FaultTolerance [Advisory] "The cluster could survive more failures",
    CommitOverrides [Advisory] "Some commits bypass synchronous replication",
    SubscriptionDurability [] "A failover could lose rows of a subscription",
    DisabledSubscriptions [Advisory] "A subscription may be disabled on {}",
    HeldJobs [Advisory Notifies] "Scheduled jobs are held back on {}",

    // A member's daemon and host.
    Daemon [Public] "{} is unreachable",
    DaemonConfig [] "clusterd on {} would not start with its configuration",
    DaemonTasks [] "A task of clusterd has failed on {}",
    Rechecks [Public Advisory] "clusterd on {} repeats its checks",
    StateVolume [] "The state volume of {} has a problem",
    DataVolume [Public] "The data or WAL volume of {} is not writable",
    Volumes [] "A volume of {} is missing",
    InboundCalls [Transient] "The Raft leader cannot connect to {}",
    MemberLinks [Transient] "{} cannot connect to every other member",
    MemberAddresses [] "{} cannot resolve the name of a member",
    OutdatedAddress [] "{} dials an outdated address",
    AddressChanged [] "The address of {} has changed",
    RaftTimers [] "The Raft timers of {} are too slow for the lease",
    HostDifferences [Rollout] "The host of {} differs from another",
    Commands [] "{} cannot execute a configured program",
    CallbackFailed [] "A callback failed on {}",
    SystemdUnits [] "{} would not start correctly after a reboot",
    DebianCluster [] "Debian's tools could delete the data of {}",
    UnfinishedRotation [Public Advisory] "The rotation of a secret is unfinished on {}",
    Certificates [] "A certificate of {} is not valid",
    CertificateChain [Advisory] "A certificate may not be trusted on {}",
    CertificateExpiry [Advisory Notifies] "A certificate of {} expires soon",

    // A member's PostgreSQL.
    Postgres [Transient] "PostgreSQL on {} is not ready",
    RepeatedCrashes [Advisory Notifies Public] "PostgreSQL on {} keeps crashing",
    PostgresVersion [Advisory] "{} runs an older minor version of PostgreSQL",
    UndoBinaries [Advisory] "{} lacks the PostgreSQL version that `upgrade undo` needs",
    Logins [] "New sessions fail on {}",
    DatabaseLogins [] "New sessions fail in a database on {}",
    CommitProbe [] "{} cannot commit",
    Checkpoints [Public] "{} does not complete checkpoints",
    SqlAccess [] "clusterd cannot query PostgreSQL on {}",
    ConnectionSlots [Advisory Notifies] "{} refuses new connections",
    StartableConfig [] "PostgreSQL on {} would not start",
    ParametersRefused [] "PostgreSQL on {} is running with its previous parameters",
    ParameterOverrides [Advisory] "A parameter is overridden on {}",
    AccessFiles [] "The generated access rules were edited on {}",
    HbaOrder [Advisory] "An access rule can never match on {}",
    DatabaseDependencies [] "{} may not be able to serve every database",
    CollationVersions [] "Text indexes may give wrong results on {}",
    DataDirectory [] "The data directory of {} cannot be used",
    DataLayout [Advisory] "The data directory of {} has a link or mount that cannot be copied",
    DataIntegrity [] "{} shows signs of data corruption",
    Scrub [] "The scrub of {} could not finish",
    ReplacedData [] "{} keeps a replaced data directory",
    LastAction [] "An operation on {} keeps failing",
    Rejoin [] "{} cannot rejoin the cluster",
    Prewarm [Advisory] "{} could not warm its cache",
    TableStatistics [Advisory] "Autovacuum on {} lacks statistics for some tables",

    // Replication.
    Streaming [Connection Transient] "{} cannot stream WAL",
    ReplicationLogin [Connection] "{} cannot log in for replication",
    RewindLogin [Connection] "{} cannot log in for pg_rewind",
    Promotable [Transient] "{} is not ready to be promoted",
    ReplayBacklog [Advisory] "A failover to {} would be delayed by WAL replay",
    ReplicationCapacity [] "{} has too few replication slots or WAL senders",
    SlotUnusable [Slow] "A replication slot is not usable on {}",
    UnmanagedSlots [Advisory] "{} has undeclared replication slots that are not in use",

    // Poolers and virtual IP addresses.
    Endpoint [Transient] "The pooler on {} does not work",
    EndpointAccess [] "{} cannot set up logins through the pooler",
    EndpointAddresses [Transient] "A virtual IP address is not in order on {}",
    EndpointVip [Rollout] "The pooler's address is not on exactly one member",
    PoolMode [Advisory] "Transaction pooling has not been confirmed",

    // Backups and jobs.
    Repository [] "{} cannot use the backup repository",
    BackupConfiguration [Rollout] "{} lacks the cluster's backup configuration",
    SavedConfiguration [] "{} cannot store the cluster's configuration in the repository",
    ArchiveCommand [] "The archive_command fails on {}",
    ArchiveCommandFailed [] "The last archive_command failed on {}",
    ArchiveFailing [] "WAL archiving is failing on {}",
    UnarchivedWal [] "{} has WAL that neither the archive nor the primary has",
    ArchiveAudit [] "The backups or the WAL archive did not pass their audit",
    WalGap [] "The WAL archive has a gap, which limits point-in-time recovery",
    NoBackup [Public] "Nothing can be restored",
    BackupNotClean [Advisory] "A backup or its WAL is damaged, or a backup is marked",
    BackupUnscheduled [Public Advisory] "No backups are scheduled",
    VerificationUnscheduled [Public Advisory] "Backups are not verified",
    PruningUnscheduled [Public Advisory] "Old backups and WAL are not deleted",
    CopyFailed [] "An off-site copy is failing on {}",
    WebhookFailed [] "A webhook is failing on {}",
    SnapshotFailed [] "The last snapshot failed on {}",
    BackupFailed [] "The last backup failed on {}",
    BackupOverdue [] "A scheduled backup is overdue",
    VerificationFailed [] "The last verification failed on {}",
    VerificationOverdue [] "A scheduled verification is overdue",
    PruningFailed [] "The last pruning failed on {}",
    PruningOverdue [] "A scheduled pruning is overdue",
    ScrubFailed [] "The last scrub failed on {}",
    ScrubOverdue [] "A scheduled scrub is overdue",
    DrillFailed [] "The last drill failed on {}",
    DrillOverdue [] "A scheduled drill is overdue",
    ObjectiveBreached [Public] "A recovery objective is breached",
    ObjectiveNotMeasured [Public] "A recovery objective has not been measured",

    // Sites. The verdict counts `site-link` as `site-unreachable`, but it must not hold up a handoff.
    SiteLink [Advisory] "{} has lost the link to the paired site",
    SiteUnreachable [] "{} cannot reach the paired site",
    SiteTls [Advisory] "{} does not verify the paired site",
    PairedAddresses [Advisory] "{} cannot resolve a name of the paired site",
    UpgradeBinaries [] "{} lacks the PostgreSQL version of the active site",
    SiteNotReady [] "The passive site is not ready to take over",
    SiteChecksFailed [Advisory] "The paired site has failed checks",
    SitePairingStale [] "The pairing is outdated",
    SiteSettingsDiffer [Advisory] "A setting differs between the sites",
    SiteSettingsIncompatible [] "A setting is incompatible between the sites",
    SiteLagUnknown [] "The lag of the passive site is unknown",
    SiteReplayStalled [Public] "This warm site has replayed no recent commit",
    SiteDivergedCopy [] "{} keeps a copy of diverged data",
    SiteUnprotected [] "This site is unprotected",
    SiteMigrationFailed [] "The clients or the backup schedules may not have moved to this site",
    ActiveSiteLost [Public Critical] "The active site may be lost",
    SiteUnconfirmed [Public NoPrimary] "This site stays read-only until the paired site answers",
    SiteFencing [Public NoPrimary] "The promotion is waiting for the paired site to stop its primary",
    SiteLacksWal [Public NoPrimary] "The promotion of this site is waiting for missing WAL",
    SiteOfferInDoubt [Public NoPrimary] "The outcome of the site switchover is unknown",

    // A code of another version.
    Other [] "A check failed on {}",
}

impl Code {
    /// The code with this name, or `Other`.
    pub fn of(name: &str) -> Code {
        name.parse().unwrap_or(Code::Other)
    }

    /// The released name.
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// Whether it affects neither the verdict nor readiness.
    pub fn is_advisory(self) -> bool {
        self.has(Property::Advisory)
    }

    /// Whether it should wake an operator.
    pub fn is_critical(self) -> bool {
        self.has(Property::Critical) || self.has(Property::NoPrimary)
    }

    /// Whether `wait --healthy` waits while this check has no result.
    pub fn is_awaited(self) -> bool {
        // A rollout must not continue on evidence about the previous configuration.
        self == Code::Rechecks || !self.is_advisory()
    }
}
