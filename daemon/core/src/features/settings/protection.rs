//! The only definition of a change of settings that weakens protection.

use super::access_tokens::fields;
use super::hba_rule::Rule;
use super::readable::show;
use super::role::Role;
use super::value::Value;
use super::values::Settings;
use crate::base::durability::Mode;
use crate::features::endpoint::state::setting::Endpoint;
use crate::features::replication::delayed;
use crate::features::scrubs::state::CorruptionPolicy;

/// What a change can weaken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protection {
    /// WAL is archived, and encrypted.
    Repository,
    /// Applications keep their address.
    Endpoint,
    /// Acknowledged commits survive.
    Durability,
    /// Backups are taken, verified, kept and copied.
    Recovery,
    /// Standbys and slots have the data.
    Replication,
    /// Problems are noticed and reported.
    Monitoring,
    /// The right clients are admitted, and no others.
    Access,
}

impl Protection {
    /// Whether a script must pass `--yes`. Released scripts make the other changes without it.
    pub fn stops_scripts(self) -> bool {
        match self {
            Self::Repository | Self::Endpoint | Self::Durability => true,
            Self::Recovery | Self::Replication | Self::Monitoring | Self::Access => false,
        }
    }
}

/// One way in which a change weakens protection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Weakening {
    /// What is weakened.
    pub protection: Protection,
    /// The setting and the consequence.
    pub text: String,
}

impl Settings {
    /// Everything that a change to `next` gives up.
    pub fn weakenings(&self, next: &Settings) -> Vec<Weakening> {
        let repository = self
            .recovery
            .backup_setup()
            .warnings(&next.recovery.backup_setup());
        let endpoint = Endpoint::warnings(self.endpoint.as_ref(), next.endpoint.as_ref());
        let groups = [
            (Protection::Repository, repository),
            (Protection::Endpoint, endpoint),
            (Protection::Durability, durability(self, next)),
            (Protection::Recovery, schedules(self, next)),
            (Protection::Recovery, backups(self, next)),
            (Protection::Replication, replication(self, next)),
            (Protection::Monitoring, monitoring(self, next)),
            (Protection::Access, access(self, next)),
        ];
        let all = groups.into_iter().flat_map(|(protection, texts)| {
            texts
                .into_iter()
                .map(move |text| Weakening { protection, text })
        });
        all.collect()
    }

    /// Describes the [`Settings::weakenings`] that even a script must confirm.
    pub fn durability_warnings(&self, next: &Settings) -> Vec<String> {
        describe(self.weakenings(next), true)
    }

    /// Describes the other ones.
    pub fn protection_warnings(&self, next: &Settings) -> Vec<String> {
        describe(self.weakenings(next), false)
    }
}

fn describe(mut all: Vec<Weakening>, stops_scripts: bool) -> Vec<String> {
    all.retain(|one| one.protection.stops_scripts() == stops_scripts);
    all.into_iter().map(|one| one.text).collect()
}

fn duration(ms: u64) -> String {
    show(&Value::Milliseconds(ms))
}

fn durability(old: &Settings, next: &Settings) -> Vec<String> {
    let mut warnings = Vec::new();
    match (old.mode, next.mode) {
        (Mode::Sync | Mode::Strict, Mode::Async) => warnings.push(
            "mode async: commits no longer wait for a standby, so a failover may lose \
             the latest ones"
                .to_owned(),
        ),
        (Mode::Strict, Mode::Sync) => warnings.push(
            "mode sync: if no standby is available, commits proceed without one instead \
             of waiting"
                .to_owned(),
        ),
        (Mode::Async, _) | (Mode::Sync, Mode::Sync | Mode::Strict) | (_, Mode::Strict) => {}
    }
    if next.mode != Mode::Async && next.wanted_k() < old.wanted_k() {
        warnings.push(format!(
            "sync_standbys {}: fewer standbys acknowledge each commit (previously {})",
            next.wanted_k(),
            old.wanted_k()
        ));
    }
    if next.mode == Mode::Strict && old.mode == Mode::Strict && next.k_min < old.k_min {
        warnings.push(format!(
            "min_sync_standbys {}: writes continue with fewer synchronous standbys (previously at \
             least {})",
            next.k_min, old.k_min
        ));
    }
    if old.requires_other_zone() && !next.requires_other_zone() {
        warnings.push("require_other_zone: commits may be acknowledged within one zone".to_owned());
    }
    if old.return_to_strict && !next.return_to_strict && next.mode == Mode::Sync {
        warnings.push("return_to_strict: the mode stays sync once standbys have joined".to_owned());
    }
    if old.hold_jobs && !next.hold_jobs {
        warnings.push(
            "hold_jobs: the jobs of the restored database start, and may reach other systems"
                .to_owned(),
        );
    }
    if next.accept_subscription_loss && !old.accept_subscription_loss {
        warnings.push(
            "accept_subscription_loss: a failover may lose rows of subscriptions, which their \
             publishers do not resend"
                .to_owned(),
        );
    }
    if let (None, Some(remote)) = (&old.standby_cluster, &next.standby_cluster) {
        warnings.push(format!(
            "standby_cluster: the primary is demoted and writes stop; all members follow \
             {remote}, and local commits that never reached it are lost"
        ));
    }
    if let (Some(remote), None) = (&old.standby_cluster, &next.standby_cluster) {
        warnings.push(format!(
            "standby_cluster: a member is promoted and replication from {remote} stops; \
             stop that cluster first, or both will accept writes (split-brain)"
        ));
    }
    warnings
}

fn schedules(before: &Settings, next: &Settings) -> Vec<String> {
    let (old, new) = (&before.recovery, &next.recovery);
    #[rustfmt::skip]
    let all = [
        ("backup", &before.backup_schedule, &next.backup_schedule, "backups are", "taken"),
        ("verify", &old.verify_schedule, &new.verify_schedule, "backups are", "verified"),
        ("prune", &old.prune_schedule, &new.prune_schedule, "expired backups and WAL are", "deleted"),
        ("scrub", &old.scrub_schedule, &new.scrub_schedule, "the data is", "checked for corruption"),
        ("failover_drill", &old.failover_drill_schedule, &new.failover_drill_schedule, "failovers are", "tested"),
        ("restore_drill", &old.restore_drill_schedule, &new.restore_drill_schedule, "restores are", "tested"),
        ("site_drill", &old.site_drill_schedule, &new.site_drill_schedule, "the passive site is", "tested"),
    ];
    let changed = all.into_iter().filter(|(_, old, new, ..)| old != new);
    let lost = changed.filter_map(|(name, old, new, subject, verb)| {
        let effect = match (old.longest_gap_ms()?, new.longest_gap_ms()) {
            (_, None) => format!("no longer {verb}"),
            (gap, Some(longer)) if longer > gap => format!("{verb} less often"),
            (_, Some(_)) => return None,
        };
        Some(format!(
            "{name}_schedule {new}: {subject} {effect} (previously {old})"
        ))
    });
    lost.collect()
}

fn backups(before: &Settings, next: &Settings) -> Vec<String> {
    let (old, new, mut lost) = (&before.recovery, &next.recovery, Vec::new());
    if new.keep_window_ms < old.keep_window_ms {
        let [old, new] = [old.keep_window_ms, new.keep_window_ms].map(duration);
        lost.push(format!(
            "keep_window {new}: pruning keeps point-in-time recovery possible for only {new} \
             (previously {old})"
        ));
    }
    if new.keep_at_least < old.keep_at_least {
        lost.push(format!(
            "keep_at_least {}: pruning keeps fewer backups (previously {})",
            new.keep_at_least, old.keep_at_least
        ));
    }
    if new.verify_level < old.verify_level {
        lost.push(format!(
            "verify_level {}: backups are verified less thoroughly (previously {})",
            new.verify_level.as_str(),
            old.verify_level.as_str()
        ));
    }
    for copy in &old.backup_copies {
        if !new
            .backup_setup()
            .stores()
            .any(|kept| kept.is_at(&copy.location))
        {
            lost.push(format!(
                "backup_copies: backups and WAL are no longer copied to {}",
                copy.location
            ));
        }
    }
    for key in &old.backup_recipients {
        if !new.backup_recipients.is_empty() && !new.backup_recipients.contains(key) {
            lost.push(format!(
                "backup_recipients: the private key of {key} cannot decrypt new backups and WAL"
            ));
        }
    }
    let interval = old.backup_stream_interval_ms;
    if interval > 0 && !(1..=interval).contains(&new.backup_stream_interval_ms) {
        lost.push(format!(
            "backup_stream_interval: new WAL is archived later (previously within {})",
            duration(interval)
        ));
    }
    lost
}

fn replication(old: &Settings, new: &Settings) -> Vec<String> {
    let repairs = |it: &Settings| it.recovery.corruption_policy == CorruptionPolicy::Repair;
    let switches = [
        (
            new.mode == Mode::Async
                && new.maximum_lag_on_failover_bytes > old.maximum_lag_on_failover_bytes,
            "maximum_lag_on_failover: a failover may lose more commits",
        ),
        (
            new.accept_other_collations && !old.accept_other_collations,
            "accept_other_collations: a member with corrupt text indexes may be promoted",
        ),
        (
            new.recovery.drill_accepts_data_loss && !old.recovery.drill_accepts_data_loss,
            "drill_accepts_data_loss: a scheduled drill may lose commits",
        ),
        (
            repairs(old) && !repairs(new),
            "corruption_policy: a corrupt member is no longer rebuilt",
        ),
    ];
    let applicable = switches.into_iter().filter(|(applies, _)| *applies);
    let mut lost: Vec<String> = applicable.map(|(_, text)| text.to_owned()).collect();
    for name in old.zones.keys().filter(|it| !new.zones.contains_key(*it)) {
        lost.push(format!(
            "zones.{name}: commits may be acknowledged within one zone"
        ));
    }
    for name in old.slots.keys().filter(|it| !new.slots.contains_key(*it)) {
        lost.push(format!(
            "slots.{name}: its consumer loses the changes that it has not read"
        ));
    }
    for name in old.members.keys() {
        let is_delayed = |it: &Settings| {
            it.parameters_of_member(name)
                .get(delayed::PARAMETER)
                .is_some_and(|delay| delay.contains(|c: char| matches!(c, '1'..='9')))
        };
        if is_delayed(old) && !is_delayed(new) {
            lost.push(format!(
                "members.{name}.apply_delay: {name} no longer keeps an earlier state of the data"
            ));
        }
    }
    lost
}

fn monitoring(before: &Settings, next: &Settings) -> Vec<String> {
    let (old, new, mut lost) = (&before.recovery, &next.recovery, Vec::new());
    for (key, old, new) in [
        ("rto", old.rto_ms, new.rto_ms),
        ("rpo", old.rpo_ms, new.rpo_ms),
        ("backup_age", old.backup_age_ms, new.backup_age_ms),
        (
            "verification_age",
            old.verification_age_ms,
            new.verification_age_ms,
        ),
    ] {
        if let Some(limit) = old.filter(|old| new.is_none_or(|new| new > *old)) {
            lost.push(format!(
                "{key}: the objective of {} is no longer checked",
                duration(limit)
            ));
        }
    }
    for (name, old) in &before.webhooks {
        match next.webhooks.get(name) {
            None => lost.push(format!(
                "webhooks.{name}: problems are no longer sent there"
            )),
            Some(new) if new.min_severity > old.min_severity => {
                lost.push(format!("webhooks.{name}: fewer events are sent there"));
            }
            Some(_) => {}
        }
    }
    lost
}

fn access(old: &Settings, new: &Settings) -> Vec<String> {
    let mut lost = old.security.weakenings(&new.security);
    for (key, line) in lines_only_in(old, new) {
        let line = super::secrets::mask_line(line);
        lost.push(format!("{key}: the access rule `{line}` is removed"));
    }
    for (key, line) in lines_only_in(new, old) {
        if Rule::parse(line).is_some_and(|rule| rule.has_method("trust")) {
            lost.push(format!(
                "{key}: clients are admitted without authentication"
            ));
        }
    }
    let ssl =
        |it: &Settings, role: Role| crate::base::units::boolean(it.parameters_of(role).get("ssl")?);
    let loses_tls = |role: Role| {
        matches!(
            (ssl(old, role), ssl(new, role)),
            (Some(true), None) | (Some(true) | None, Some(false))
        )
    };
    if loses_tls(Role::Primary) || loses_tls(Role::Standby) {
        lost.push("parameters.ssl: connections to PostgreSQL may be unencrypted".to_owned());
    }
    lost
}

/// The access rules that `other` has under no number, with their keys.
fn lines_only_in<'a>(settings: &'a Settings, other: &Settings) -> Vec<(String, &'a str)> {
    let mut found = Vec::new();
    for (list, lines) in &settings.access {
        for (number, line) in lines {
            let mut others = other.access.get(list).into_iter().flatten();
            if !others.any(|(_, other)| fields(other) == fields(line)) {
                found.push((format!("{}.{number}", list.as_str()), line.as_str()));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::features::settings::change::SettingsChange;
    use crate::features::settings::parse::Assignment;

    fn with(assignment: &str) -> Settings {
        let (key, value) = assignment.split_once('=').expect("KEY=VALUE");
        let (change, problems) = SettingsChange::read(&[Assignment {
            key: key.to_owned(),
            value: value.to_owned(),
            member: None,
        }]);
        assert_eq!(problems, Vec::<String>::new());
        change.applied_to(&Settings::default())
    }

    #[test]
    fn only_the_weaker_direction_warns_and_it_stops_no_script() {
        for (key, strong, weak) in [
            ("backup_schedule", "daily 02:00", "off"),
            ("backup_schedule", "daily 02:00", "0 2 * * mon-fri"),
            ("verify_schedule", "daily 02:00", ""),
            ("keep_window", "", "1m"),
            ("keep_at_least", "5", ""),
            ("verify_level", "", "files"),
            ("backup_copies", "/a,/b", "/a"),
            ("backup_recipients", "age1a,age1b", "age1a"),
            ("backup_stream_interval", "1s", ""),
            ("rpo", "1min", "off"),
            ("slots.cdc", "physical", ""),
            ("parameters.ssl", "on", "off"),
            ("hba.10", "host all all 192.0.2.0/24 scram-sha-256", ""),
            ("security.require_viewer", "true", "false"),
        ] {
            let [strong, weak] = [strong, weak].map(|value| with(&format!("{key}={value}")));
            let lost = strong.protection_warnings(&weak);
            assert!(lost.len() == 1 && lost[0].contains(key), "{key}: {lost:?}");
            assert!(strong.durability_warnings(&weak).is_empty(), "{key}");
            assert!(weak.weakenings(&strong).is_empty(), "{key}");
        }
    }

    #[test]
    fn moving_a_schedule_or_a_rule_weakens_nothing() {
        for (old, new) in [
            ("backup_schedule=daily 02:00", "backup_schedule=0 3 * * *"),
            (
                "hba.1=local all all peer",
                "hba.2=local all  all peer # why",
            ),
        ] {
            assert!(with(old).weakenings(&with(new)).is_empty(), "{new}");
        }
    }

    #[test]
    fn access_rules_are_read_with_their_quotes() {
        let rule = |line: &str| with(&format!("hba.1={line}"));
        for (line, is_trusted) in [
            (r#"host all all all "trust""#, true),
            (r#"host all "a #b" all trust"#, true),
            ("host all all all trust#why", true),
            (r#"host all "we trust them" all md5"#, false),
        ] {
            let lost = Settings::default().protection_warnings(&rule(line));
            assert_eq!(lost.len(), usize::from(is_trusted), "{line}: {lost:?}");
        }
        let [old, new] = ["reject", "peer"].map(|it| rule(&format!("local all \"a #b\" {it}")));
        let lost = old.protection_warnings(&new);
        assert!(lost.len() == 1 && lost[0].contains("removed"), "{lost:?}");
    }
}
