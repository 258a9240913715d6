//! The table of settings, which drives parsing, range checks, diffs, output, help, `[settings]` and
//! `docs/reference/settings.md`.
//!
//! To add a setting, declare its stored field in `fields.rs` (or `recovery.rs` or `switches.rs`), and add
//! a line to [`SETTINGS`] with `.since(VERSION)`, the feature version of the next release.

use super::change::SettingsChange;
use super::descriptor::{Descriptor, Listed};
use super::precedence::Precedence::{
    self, Combined, FileFirst, Inherited, SettingFirst, SettingOnly,
};
use super::recovery::{MAX_INCREMENTALS, RecoverySetting};
use super::switches::{NETWORKS, REQUESTS, SWITCH, Switch};
use super::value::{
    BOOLEAN, CORRUPTION_POLICY, COUNT, DESTINATION, DRILL_FAULT, DURATION, ENDPOINT, InvalidValue,
    MODE, OBJECTIVE, PRESET, RATE, RECIPIENTS, REMOTE_PRIMARY, SCHEDULE, SIZE, STORES,
    VERIFY_LEVEL,
};
use super::values::Settings;
use crate::features::backups::state::repository::BackupSetup;

/// Builds a [`Descriptor`] from a key, a field of [`Settings`], a type and a description.
macro_rules! setting {
    ($key:literal, security.$field:ident as $variant:ident, $kind:ident, $help:literal) => {
        setting!(@build $key, $kind, $help, false, [security.$field], |change, value| {
            change.security.push(Switch::$variant(value))
        }, change.security.iter().any(|it| matches!(it, Switch::$variant(_))))
        .with_listing(Listed::LastIfChanged)
    };
    ($key:literal, recovery.$field:ident as $variant:ident, $kind:ident, $help:literal) => {
        setting!(@build $key, $kind, $help, true, [recovery.$field], |change, value| {
            change.recovery.push(RecoverySetting::$variant(value))
        }, change.recovery.iter().any(|it| matches!(it, RecoverySetting::$variant(_))))
    };
    ($key:literal, $field:ident, $kind:ident, $help:literal) => {
        setting!(@build $key, $kind, $help, false, [$field], |change, value| {
            change.$field = Some(value)
        }, change.$field.is_some())
    };
    (@build $key:literal, $kind:ident, $help:literal, $is_recovery:literal, [$($path:ident).+],
     |$change:ident, $value:ident| $store:block, $is_named:expr) => {
        Descriptor {
            name: $key,
            key: $key,
            type_name: $kind.name,
            help: $help,
            is_required: false,
            is_recovery: $is_recovery,
            is_in_config_file: false,
            invalid: None,
            precedence: SettingOnly,
            since: None,
            is_named: |$change| $is_named,
            listed: Listed::IfChanged,
            suffix: $kind.suffix,
            get: |settings| ($kind.value)(&settings.$($path).+),
            assign: |$change, text| {
                let $value = match text {
                    Some(text) => ($kind.parse)(text)?,
                    None => Settings::default().$($path).+,
                };
                $store;
                Ok(())
            },
        }
    };
}

const ZERO_OBJECTIVE: &str = "must be greater than 0 (an empty value removes the objective)";

/// The single-valued cluster settings, in display order. Rules that involve several settings or the
/// members are in `validate.rs`.
#[rustfmt::skip]
pub static SETTINGS: &[Descriptor] = &[
    setting!("mode", mode, MODE,
        "Which standbys must acknowledge a commit. `sync`: `sync_standbys` of them, or as many as are \
         available. `strict`: at least `min_sync_standbys`, or writes block. `async`: none.")
        .required().in_config_file(),
    setting!("sync_standbys", k, COUNT,
        "The number of synchronous standbys, from 1 to 8. Ignored in `async` mode.")
        .stored_as("k").required().in_config_file(),
    setting!("min_sync_standbys", k_min, COUNT,
        "The minimum number of synchronous standbys in `strict` mode, from 1 to `sync_standbys`.")
        .stored_as("k_min").required().in_config_file(),
    setting!("auto_sync_standbys", auto_sync_standbys, BOOLEAN,
        "Whether `sync_standbys` follows the number of members, so that any minority may fail: 1 of three, \
         2 of five. It is on in a new cluster. Setting `sync_standbys` turns it off.")
        .in_config_file(),
    setting!("require_other_zone", require_other_zone, BOOLEAN,
        "In `strict` mode, whether commits block while no standby outside the primary's zone acknowledges them.")
        .in_config_file(),
    setting!("return_to_strict", return_to_strict, BOOLEAN,
        "Whether `mode` becomes `strict` as soon as `min_sync_standbys` standbys are synchronous. Restoring a \
         `strict` cluster onto too few members turns it on. That change, or setting `mode`, turns it off.")
        .since(17),
    setting!("accept_subscription_loss", accept_subscription_loss, BOOLEAN,
        "Whether subscriptions keep a `synchronous_commit` below `on`. They then apply small transactions \
         faster, but a failover can lose their rows.")
        .since(17).in_config_file(),
    setting!("hold_jobs", hold_jobs, BOOLEAN,
        "Whether pg_cron, pg_partman and TimescaleDB start no jobs. Restoring a new cluster that preloads one \
         of them turns it on, and `clusterctl restore confirm` turns it off.")
        .since(17),
    setting!("preset", preset, PRESET, "The lease duration and Raft timers.").required(),
    setting!("maximum_lag_on_failover", maximum_lag_on_failover_bytes, SIZE,
        "In `async` mode, a standby that lags by more than this is not promoted automatically.")
        .required().in_config_file(),
    setting!("seal_timeout", seal_patience_ms, DURATION,
        "How long a failover waits for a reachable member to seal (stop receiving WAL and report its \
         position). A switchover target, or a candidate that is catching up, gets three times as long.")
        .stored_as("seal_patience").required().in_config_file()
        .rejecting(60_001, u64::MAX, "must be at most 1min"),
    setting!("probe_limit", probe_limit_ms, DURATION,
        "The primary steps down if its storage has completed no write for this long, and a standby is better off.")
        .required().in_config_file()
        .rejecting(0, 999, "must be at least 1s, because a busy disk can take that long"),
    setting!("keep_standby_sessions", keep_standby_sessions, BOOLEAN,
        "Whether sessions on a standby survive its promotion.")
        .required().in_config_file(),
    setting!("backup_schedule", backup_schedule, SCHEDULE, "When base backups are taken.")
        .with_listing(Listed::Always).in_config_file(),
    setting!("incrementals", recovery.incrementals as Incrementals, COUNT,
        "The number of incremental backups after each full backup.")
        .rejecting(MAX_INCREMENTALS as u64 + 1, u64::MAX,
            "must be at most 100, because a restore reads the whole chain"),
    setting!("full_backup_schedule", recovery.full_backup_schedule as FullBackupSchedule, SCHEDULE,
        "The first backup after each of these times is full, and the others are not. Overrides \
         `incrementals`."),
    setting!("differential_backup_schedule",
        recovery.differential_backup_schedule as DifferentialBackupSchedule, SCHEDULE,
        "The first backup after each of these times is differential, unless a full backup is due."),
    setting!("verify_schedule", recovery.verify_schedule as VerifySchedule, SCHEDULE,
        "When the latest backup is verified."),
    setting!("verify_level", recovery.verify_level as VerifyLevel, VERIFY_LEVEL,
        "The depth of a scheduled verification. Each level includes the previous ones."),
    setting!("verify_timeout", recovery.verify_timeout_ms as VerifyTimeoutMs, DURATION,
        "A verification that takes longer is aborted.")
        .rejecting(0, 0, "must be at least 1ms"),
    setting!("prune_schedule", recovery.prune_schedule as PruneSchedule, SCHEDULE,
        "When expired backups and WAL are deleted."),
    setting!("keep_window", recovery.keep_window_ms as KeepWindowMs, DURATION,
        "The point-in-time recovery (PITR) window that pruning retains."),
    setting!("keep_at_least", recovery.keep_at_least as KeepAtLeast, COUNT,
        "The number of backups that pruning retains regardless of age.")
        .rejecting(0, 0, "must be at least 1, or no backup would be kept"),
    setting!("rto", recovery.rto_ms as RtoMs, OBJECTIVE,
        "Recovery time objective, for both a failover and a restore.")
        .rejecting(0, 0, ZERO_OBJECTIVE),
    setting!("rpo", recovery.rpo_ms as RpoMs, OBJECTIVE,
        "Recovery point objective: the maximum period of commits lost if all members are lost.")
        .rejecting(0, 0, ZERO_OBJECTIVE),
    setting!("backup_age", recovery.backup_age_ms as BackupAgeMs, OBJECTIVE,
        "Objective for the age of the latest backup.")
        .rejecting(0, 0, ZERO_OBJECTIVE),
    setting!("verification_age", recovery.verification_age_ms as VerificationAgeMs, OBJECTIVE,
        "Objective for the age of the latest successful verification.")
        .rejecting(0, 0, ZERO_OBJECTIVE),
    setting!("scrub_schedule", recovery.scrub_schedule as ScrubSchedule, SCHEDULE,
        "When each member checks its data for corruption."),
    setting!("scrub_rate", recovery.scrub_rate as ScrubRate, RATE,
        "The maximum read rate of a scrub.")
        .rejecting(0, (1 << 20) - 1, "must be at least 1MB"),
    setting!("corruption_policy", recovery.corruption_policy as CorruptionPolicy, CORRUPTION_POLICY,
        "`alert` reports a corrupt member and avoids it. `repair` also rebuilds it from a verified \
         member."),
    setting!("failover_drill_schedule",
        recovery.failover_drill_schedule as FailoverDrillSchedule, SCHEDULE,
        "When a failover drill is due. It injects a real fault on the primary."),
    setting!("restore_drill_schedule",
        recovery.restore_drill_schedule as RestoreDrillSchedule, SCHEDULE,
        "When a restore drill is due."),
    setting!("site_drill_schedule", recovery.site_drill_schedule as SiteDrillSchedule, SCHEDULE,
        "When a site drill is due. It runs only on a passive site."),
    setting!("failover_drill_fault",
        recovery.failover_drill_fault as FailoverDrillFault, DRILL_FAULT,
        "The fault of a scheduled failover drill, and the default of `--fault`."),
    setting!("drill_accepts_data_loss",
        recovery.drill_accepts_data_loss as DrillAcceptsDataLoss, BOOLEAN,
        "Whether a scheduled failover drill runs in `async` mode, where it can lose commits."),
    setting!("drill_window", recovery.drill_window as DrillWindow, SCHEDULE,
        "When the window for scheduled drills opens. A drill that is due waits for it. If `off`, a \
         window opens whenever a drill is due."),
    setting!("drill_window_length", recovery.drill_window_length_ms as DrillWindowLengthMs, DURATION,
        "How long the window stays open. A drill that could not start by then is skipped.")
        .rejecting(0, 59_999, "must be at least 1min"),
    setting!("backup_repository", recovery.backup_repository as BackupRepository, DESTINATION,
        "Where every member stores backups and WAL. `clusterctl backup enable` checks and sets it. If \
         it is not set, `[backup]` in the config files applies.")
        .with_precedence(Inherited),
    setting!("backup_recipients", recovery.backup_recipients as BackupRecipients, RECIPIENTS,
        "The public keys for which backups, WAL and snapshots are encrypted.")
        .with_precedence(Inherited),
    setting!("backup_copies", recovery.backup_copies as BackupCopies, STORES,
        "The off-site copies of the repository, each written like `backup_repository`.")
        .with_precedence(Inherited),
    setting!("backup_stream_interval",
        recovery.backup_stream_interval_ms as BackupStreamIntervalMs, DURATION,
        "How often the primary archives new WAL without waiting for a full segment, from 50ms to 1min.")
        .with_precedence(Inherited),
    setting!("standby_cluster", standby_cluster, REMOTE_PRIMARY,
        "The remote primary that this cluster follows as a standby cluster.")
        .in_config_file(),
    setting!("member_slots_ttl", member_slots_ttl_ms, DURATION,
        "A member's replication slots are dropped after it has been unreachable for this long.")
        .with_listing(Listed::LastIfChanged)
        .rejecting(1, 59_999,
            "must be at least 1min, to outlast a reboot (or 0 to keep slots indefinitely)"),
    setting!("accept_other_collations", accept_other_collations, BOOLEAN,
        "Whether a member may be promoted whose collation library does not match the data, although the primary's does. \
         Its text indexes may be corrupt.")
        .with_listing(Listed::LastIfChanged),
    setting!("endpoint", endpoint, ENDPOINT,
        "The addresses and the pooler for applications. The options are `primary_vip`, `primary_name`, \
         `read_vip`, `read_name`, `pooler`, `vip`, `name`, `port`, `pool_size`, `pool_mode`, \
         `transaction_role` and `wait`, as for `clusterctl endpoint enable`, which also verifies the result.")
        .with_listing(Listed::LastIfChanged),
    setting!("security.allow_join", security.allow_join as AllowJoin, SWITCH,
        "Whether `clusterctl join` can fetch the secrets.")
        .with_precedence(SettingFirst),
    setting!("security.require_viewer", security.require_viewer as RequireViewer, SWITCH,
        "Whether everything except health checks requires a token or a certificate with a role.")
        .with_precedence(SettingFirst),
    setting!("security.write_allowlist", security.write_allowlist as WriteAllowlist, NETWORKS,
        "The addresses that may make changes. It must include the one from which it is set.")
        .with_precedence(SettingFirst),
    setting!("security.client_auth", security.client_auth as ClientAuth, SWITCH,
        "Whether gRPC clients need a certificate. Only for members that require TLS with your own PKI.")
        .with_precedence(SettingFirst),
    setting!("security.http_client_auth", security.http_client_auth as HttpClientAuth, REQUESTS,
        "Which HTTP requests need a client certificate on such members. `all` includes health checks.")
        .with_precedence(SettingFirst),
    setting!("security.plain_http_probes", security.plain_http_probes as PlainHttpProbes, SWITCH,
        "Whether such members answer health checks over plain HTTP.")
        .with_precedence(SettingFirst),
];

/// The cluster-wide keys that contain a name or number, with their precedence and description.
#[rustfmt::skip]
pub const KEY_PATTERNS: &[(&str, Precedence, &str)] = &[
    ("zones.MEMBER", SettingOnly, "The member's failure domain. The primary and the standbys that acknowledge a \
        commit span two zones, as long as a standby in another zone is available."),
    ("parameters.NAME", FileFirst, "A PostgreSQL parameter for all members."),
    ("parameters.shared_preload_libraries", Combined, "The libraries that every member preloads."),
    ("primary.parameters.NAME", FileFirst, "Overrides `parameters.NAME` on the primary."),
    ("standby.parameters.NAME", FileFirst, "Overrides `parameters.NAME` on standbys."),
    ("hba.NUMBER", SettingOnly, "A line of `pg_hba.conf`. Lines are ordered by number. Those of `init` \
        begin at 9000. The lines of a member's config file follow them all."),
    ("ident.NUMBER", SettingOnly, "A line of `pg_ident.conf`."),
    ("primary.hba.NUMBER", SettingOnly, "A line for the primary only. `standby.hba`, `primary.ident` and \
        `standby.ident` work the same way."),
    ("slots.NAME", SettingOnly, "A replication slot that survives failovers: `physical` or \
        `logical DATABASE PLUGIN`."),
    ("webhooks.NAME", SettingFirst, "A receiver of events. `clusterctl webhook add` checks and sets it."),
];

/// The per-member keys, with their precedence and description.
#[rustfmt::skip]
pub const MEMBER_SETTINGS: &[(&str, Precedence, &str)] = &[
    ("parameters.NAME", FileFirst, "A PostgreSQL parameter. It overrides all other sources."),
    ("nofailover", SettingFirst, "Never promote this member."),
    ("failover_priority", SettingFirst, "Among otherwise equal candidates, the higher priority is promoted."),
    ("noloadbalance", SettingFirst, "Return 503 on the replica health check endpoints."),
    ("clonefrom", SettingFirst, "Prefer this member as the source of a clone."),
    ("nosync", SettingFirst, "Never use this member as a synchronous standby."),
    ("sync_priority", SettingFirst, "Members with a higher priority are preferred as synchronous standbys."),
    ("apply_delay", FileFirst, "Replay WAL this much later. A delayed standby is never synchronous or promoted."),
    ("replicatefrom", SettingFirst, "The standby to stream from (cascading replication)."),
    ("nostream", SettingFirst, "Fetch WAL only from the archive."),
    ("tags.NAME", SettingFirst, "A user-defined tag."),
];

/// The precedence of a key that is written exactly as in one of the three lists.
pub(super) const fn declared(key: &str) -> Option<Precedence> {
    // Iterators cannot be used in a constant.
    let mut lists = (SETTINGS, KEY_PATTERNS, MEMBER_SETTINGS);
    loop {
        let (known, precedence);
        (known, precedence, lists) = match lists {
            ([it, rest @ ..], b, c) => (it.key, it.precedence, (rest, b, c)),
            (a, [it, rest @ ..], c) => (it.0, it.1, (a, rest, c)),
            (a, b, [it, rest @ ..]) => (it.0, it.1, (a, b, rest)),
            ([], [], []) => return None,
        };
        if known.eq_ignore_ascii_case(key) {
            return Some(precedence);
        }
    }
}

/// The precedence of a key of [`Settings::rows`].
pub fn precedence(key: &str) -> Precedence {
    let of_member = key
        .strip_prefix("members.")
        .and_then(|it| it.split_once('.'));
    let key = of_member.map_or(key, |(_, key)| key);
    let key = key.trim_prefix("primary.").trim_prefix("standby.");
    let pattern = || declared(&format!("{}.NAME", key.split_once('.')?.0));
    declared(key).or_else(pattern).unwrap_or(SettingOnly)
}

/// Looks up a single-valued setting by its name or its stored key. `security.` may be omitted.
pub fn find(name: &str) -> Option<&'static Descriptor> {
    SETTINGS
        .iter()
        .find(|it| [it.name, it.key, it.name.trim_prefix("security.")].contains(&name))
}

/// The name for people of a stored key, such as `sync_standbys` for `k`.
pub fn name(key: &str) -> &str {
    find(key).map_or(key, |setting| setting.name)
}

impl Settings {
    /// The feature version that a member needs to read these settings, if it is above the oldest.
    pub(crate) fn feature_version(&self) -> Option<u32> {
        let is_set = |it: &&Descriptor| it.since.is_some() && it.value(self) != it.default_value();
        SETTINGS
            .iter()
            .filter(is_set)
            .filter_map(|it| it.since)
            .max()
    }
}

impl SettingsChange {
    /// Like [`Settings::feature_version`]. A change that names a setting needs its version even to reset it.
    pub(crate) fn feature_version(&self) -> Option<u32> {
        let named = SETTINGS.iter().filter(|it| (it.is_named)(self));
        let whole = self.whole.as_deref().and_then(Settings::feature_version);
        named.filter_map(|it| it.since).chain(whole).max()
    }
}

impl BackupSetup {
    /// The key and value of each field that is set, as `settings set` accepts them.
    pub fn rows(&self) -> Vec<(String, String)> {
        let mut settings = Settings::default();
        settings.recovery.set_backup_setup(self.clone());
        let recovery = SETTINGS.iter().filter(|setting| setting.is_recovery);
        recovery
            .filter_map(|setting| setting.row(&settings))
            .collect()
    }

    /// The inverse of [`BackupSetup::rows`]. Other keys are ignored.
    ///
    /// # Errors
    /// A value is invalid.
    pub fn from_rows<'a>(
        rows: impl IntoIterator<Item = (&'a String, &'a String)>,
    ) -> Result<BackupSetup, InvalidValue> {
        let mut change = SettingsChange::default();
        for (key, value) in rows {
            if let Some(setting) = find(key) {
                setting.add_to(&mut change, value)?;
            }
        }
        Ok(change
            .applied_to(&Settings::default())
            .recovery
            .backup_setup())
    }
}

/// The cluster-wide keys, for error messages.
pub(super) fn cluster_keys() -> String {
    let keys = SETTINGS.iter().map(|setting| setting.name);
    let patterns = KEY_PATTERNS.iter().map(|(key, ..)| *key);
    keys.chain(patterns).collect::<Vec<_>>().join(", ")
}

/// The per-member keys, for error messages.
pub(super) fn member_keys() -> String {
    let keys: Vec<&str> = MEMBER_SETTINGS.iter().map(|(key, ..)| *key).collect();
    keys.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A valid value other than the default for every setting, in the released row order.
    const SAMPLES: &str = "mode=strict;k=3;k_min=2;auto_sync_standbys=true;require_other_zone=true;\
        return_to_strict=true;accept_subscription_loss=true;hold_jobs=true;\
        preset=wan;maximum_lag_on_failover=2MB;\
        seal_patience=1min;probe_limit=1s;keep_standby_sessions=true;backup_schedule=every 6h;\
        incrementals=100;full_backup_schedule=weekly sun 02:00;\
        differential_backup_schedule=daily 02:00;verify_schedule=0 3 * * sun;verify_level=archive;\
        verify_timeout=90min;prune_schedule=daily 04:00;keep_window=48h;keep_at_least=3;rto=10min;\
        rpo=90s;backup_age=26h;verification_age=169h;scrub_schedule=weekly sun 03:00;\
        scrub_rate=1MB;corruption_policy=repair;failover_drill_schedule=weekly tue 10:00;\
        restore_drill_schedule=daily 05:00;site_drill_schedule=0 6 1 * *;\
        failover_drill_fault=kill-postgres;drill_accepts_data_loss=true;drill_window=daily 10:00;\
        drill_window_length=2h;backup_repository=s3://b/p aws_region=x;backup_recipients=age1a,age1b;\
        backup_copies=/srv/far,gs://b host_role;backup_stream_interval=250ms;\
        standby_cluster=db:5432;member_slots_ttl=1min;\
        accept_other_collations=true;endpoint=on vip=10.0.0.9 name=db;security.allow_join=false;\
        security.require_viewer=true;security.write_allowlist=10.0.0.0/8,::1/128;\
        security.client_auth=true;security.http_client_auth=writes;security.plain_http_probes=true";

    fn assign(settings: &Settings, key: &str, text: &str) -> Result<Settings, InvalidValue> {
        let mut change = SettingsChange::default();
        find(key).expect(key).add_to(&mut change, text)?;
        Ok(change.applied_to(settings))
    }

    #[test]
    fn every_setting_round_trips_and_changes_only_itself() {
        let mut settings = Settings::default();
        let mut rows = Vec::new();
        for sample in SAMPLES.split(';') {
            let (key, text) = sample.split_once('=').expect("KEY=VALUE");
            let next = assign(&settings, key, text).expect(key);
            assert_eq!(settings.differences(&next).len(), 1, "{key}");
            let setting = find(key).expect(key);
            assert_eq!(setting.problem(&next), None);
            let emptied = assign(&next, key, "").ok();
            assert_eq!(emptied, (!setting.is_required).then_some(settings), "{key}");
            rows.push((key.to_owned(), text.to_owned()));
            settings = next;
        }
        assert_eq!(settings.rows(), rows);
        assert_eq!(rows.len(), SETTINGS.len());
        let of_recovery = SETTINGS.iter().filter(|setting| setting.is_recovery);
        assert_eq!(settings.recovery.changed().len(), of_recovery.count());
    }

    #[test]
    fn a_new_setting_needs_its_feature_version_and_is_not_stored_by_default() {
        let stored = serde_json::to_string(&Settings::default()).expect("JSON");
        for sample in SAMPLES.split(';') {
            let (key, text) = sample.split_once('=').expect("KEY=VALUE");
            let (setting, mut change) = (find(key).expect(key), SettingsChange::default());
            setting.add_to(&mut change, text).expect(key);
            let whole = SettingsChange::replace_all(change.applied_to(&Settings::default()));
            assert_eq!(change.feature_version(), setting.since, "{key}");
            assert_eq!(whole.feature_version(), setting.since, "{key}");
            assert!(setting.since.is_none() || !stored.contains(key), "{key}");
        }
    }

    #[test]
    fn values_of_the_wrong_type_are_rejected() {
        for setting in SETTINGS {
            assert!(setting.parse("not valid").is_err(), "{}", setting.key);
        }
    }

    #[test]
    fn values_just_out_of_range_are_reported() {
        for (key, text) in [
            ("seal_timeout", "60001ms"),
            ("probe_limit", "999ms"),
            ("incrementals", "101"),
            ("verify_timeout", "0"),
            ("keep_at_least", "0"),
            ("rto", "0"),
            ("rpo", "0"),
            ("backup_age", "0"),
            ("verification_age", "0"),
            ("scrub_rate", "1048575B"),
            ("drill_window_length", "59999ms"),
            ("member_slots_ttl", "1ms"),
            ("member_slots_ttl", "59999ms"),
        ] {
            let settings = assign(&Settings::default(), key, text).expect(key);
            let problems = settings.problems_among(&std::collections::BTreeMap::new());
            assert_eq!(problems.len(), 1, "{problems:?}");
            assert!(problems[0].starts_with(key), "{problems:?}");
        }
    }
}
