//! Maps each mutant to the test that must catch it. The mutants' descriptions are read from the doc
//! comments of their enums.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::run::repository;

/// The component that contains a mutant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Component {
    /// The daemon and guard, built with the `mutants` feature.
    Programs,
    /// The seeded cluster simulation.
    Schedules,
    /// The exhaustive search of the lease model.
    Lease,
    /// The exhaustive search of the durability model.
    Durability,
}

impl Component {
    /// All components.
    pub const ALL: [Component; 4] = [
        Component::Programs,
        Component::Schedules,
        Component::Lease,
        Component::Durability,
    ];

    /// The file that defines the component's mutants, and the first line of their enum.
    fn definition(self) -> (&'static str, &'static str) {
        match self {
            Component::Programs => ("daemon/guard/src/mutants.rs", "pub enum Mutant {"),
            Component::Schedules => ("daemon/core/sim/faults/mutant.rs", "pub enum Mutant {"),
            Component::Lease => ("daemon/core/sim/lease_model/mod.rs", "pub enum Wrong {"),
            Component::Durability => ("daemon/core/sim/durability/world.rs", "pub enum Wrong {"),
        }
    }

    /// The name used in reports.
    pub fn as_str(self) -> &'static str {
        match self {
            Component::Programs => "programs",
            Component::Schedules => "simulation",
            Component::Lease => "lease search",
            Component::Durability => "durability search",
        }
    }

    /// Returns the name and description of each of the component's mutants.
    ///
    /// # Errors
    /// The file or the enum was not found.
    pub fn mutants(self) -> Result<Vec<(String, String)>> {
        let (path, begin) = self.definition();
        let text = fs::read_to_string(repository().join(path)).context(path)?;
        let (_, list) = text
            .split_once(begin)
            .with_context(|| format!("could not find `{begin}` in {path}"))?;
        let (mut found, mut description) = (Vec::new(), Vec::new());
        for line in list.lines().map(str::trim).take_while(|line| *line != "}") {
            if let Some(text_line) = line.strip_prefix("///") {
                description.push(text_line.trim());
            } else if let Some(name) = line.strip_suffix(',') {
                found.push((name.to_owned(), description.join(" ")));
                description.clear();
            }
        }
        // Skip the variant that stands for correct behavior.
        found.retain(|(name, _)| name != "None" && name != "Nothing");
        Ok(found)
    }
}

/// One mutant and the cheapest test that catches it.
#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// The name of the enum variant.
    pub mutant: &'static str,
    /// The component that contains the mutant.
    pub component: Component,
    /// The cargo test target.
    pub target: &'static str,
    /// The test's name. It must fail for a mutant in the binaries. For other mutants it must pass
    /// and report the catch.
    pub test: &'static str,
    /// Alternatives separated by `|`, one of which must appear in the test's output. Any other
    /// failure does not count as a catch.
    pub expected: &'static str,
}

impl Row {
    /// The path of the test's log.
    pub fn log(&self, logs: &Path) -> PathBuf {
        logs.join(format!("{:?}-{}.log", self.component, self.mutant))
    }
}

const fn programs(
    mutant: &'static str,
    target: &'static str,
    test: &'static str,
    expected: &'static str,
) -> Row {
    Row {
        mutant,
        component: Component::Programs,
        target,
        test,
        expected,
    }
}

const fn schedules(mutant: &'static str, test: &'static str) -> Row {
    Row {
        mutant,
        component: Component::Schedules,
        target: "sim",
        test,
        expected: " is caught ",
    }
}

const fn lease(mutant: &'static str, test: &'static str) -> Row {
    Row {
        component: Component::Lease,
        ..schedules(mutant, test)
    }
}

const fn durability(mutant: &'static str) -> Row {
    Row {
        component: Component::Durability,

        ..schedules(mutant, "durability::every_mutant_is_caught")
    }
}

/// All mutants, cheapest test first.
pub const ROWS: &[Row] = &[
    schedules(
        "GuardNeverKills",
        "mutants::a_guard_that_never_kills_is_caught",
    ),
    schedules(
        "ResumesOnOwnState",
        "mutants::resuming_without_a_renewal_is_caught",
    ),
    schedules(
        "DeafLeaderAccuses",
        "mutants::a_deaf_leader_that_accuses_is_caught",
    ),
    schedules(
        "GrantWithoutWaiting",
        "mutants::a_grant_without_waiting_is_caught",
    ),
    schedules(
        "NewLeaderDoesNotWait",
        "mutants::a_new_leader_that_does_not_wait_is_caught",
    ),
    schedules(
        "PromoteWithoutUsed",
        "mutants::promotion_without_persisting_used_epoch_is_caught",
    ),
    schedules(
        "ReceiverSurvivesDetach",
        "mutants::a_receiver_that_outlives_the_seal_is_caught_in_sync_too",
    ),
    schedules(
        "StartWithoutSignal",
        "mutants::start_without_standby_signal_is_caught",
    ),
    schedules(
        "StartsPrimaryUnarmed",
        "mutants::a_primary_that_starts_without_a_deadline_is_caught",
    ),
    schedules(
        "ContinuesAfterCrash",
        "mutants::continuing_a_timeline_after_a_crash_is_caught",
    ),
    schedules(
        "OpenBeforeActivation",
        "mutants::a_primary_that_opens_before_activation_is_caught",
    ),
    schedules(
        "LeaderAnswersAlone",
        "mutants::a_leader_that_answers_without_a_quorum_is_caught",
    ),
    schedules(
        "CloneFromAnybody",
        "mutants::clone_from_non_primary_is_caught",
    ),
    schedules(
        "DropsUnarchivedWal",
        "mutants::discarding_unarchived_wal_is_caught",
    ),
    schedules(
        "NobodyTakesOver",
        "mutants::cluster_that_never_fails_over_is_caught",
    ),
    schedules(
        "AcknowledgesAlone",
        "mutants::acknowledging_without_standby_is_caught",
    ),
    schedules(
        "DiskLies",
        "mutants::disk_that_loses_flushed_writes_is_caught",
    ),
    schedules(
        "SealsTrustTheLease",
        "mutants::seals_that_trust_the_lease_are_caught_when_clocks_jump_and_only_then",
    ),
    schedules(
        "LeaseReplacesBlocking",
        "mutants::a_lease_in_place_of_the_blocking_seals_is_caught",
    ),
    schedules(
        "StrictDegrades",
        "mutants::a_strict_cluster_that_degrades_is_caught",
    ),
    schedules(
        "FinalWalNotCompared",
        "runner::shutdown::a_start_without_the_final_wal_is_caught",
    ),
    schedules(
        "FinalPositionNotChecked",
        "sites::mutants::an_unchecked_final_position_is_caught",
    ),
    schedules(
        "ConfirmedPositionNotChecked",
        "sites::mutants::an_unchecked_confirmed_position_is_caught",
    ),
    schedules(
        "RefusalNotRecorded",
        "sites::mutants::a_refused_offer_that_stays_valid_is_caught",
    ),
    schedules(
        "ReclaimsWithoutRefusal",
        "sites::mutants::an_offer_reclaimed_without_a_refusal_is_caught",
    ),
    schedules(
        "ReturningSiteDoesNotAsk",
        "sites::mutants::a_returning_site_that_does_not_ask_is_caught",
    ),
    schedules(
        "TimelinesWithoutParity",
        "sites::mutants::timelines_without_parity_are_caught",
    ),
    schedules(
        "DivergedDataNotKept",
        "sites::mutants::diverged_data_that_is_not_kept_is_caught",
    ),
    schedules(
        "StaleQuorumProvesNoLoss",
        "sites::mutants::trust_in_a_stale_quorum_is_caught",
    ),
    schedules(
        "RecoveryIgnoresArchive",
        "sites::mutants::an_unread_archive_is_caught",
    ),
    schedules(
        "RecoveryIgnoresPairedSite",
        "sites::mutants::a_paired_site_that_is_not_asked_is_caught",
    ),
    schedules(
        "RecoverySkipsNoTimelines",
        "sites::mutants::timelines_that_are_not_skipped_are_caught",
    ),
    schedules(
        "SecondPlanAccepted",
        "sites::mutants::a_second_plan_is_caught",
    ),
    schedules(
        "ReturningHostDoesNotAsk",
        "sites::mutants::a_returning_host_that_does_not_ask_is_caught",
    ),
    lease(
        "ResumesOnOwnState",
        "lease_model::search::resuming_without_a_renewal_is_caught",
    ),
    lease(
        "CountedFromTheReply",
        "lease_model::search::a_lease_counted_from_the_reply_is_caught",
    ),
    lease(
        "AnswersWithoutQuorum",
        "lease_model::search::a_leader_that_answers_without_a_quorum_is_caught",
    ),
    lease(
        "RoundBegunBeforeTheRequest",
        "lease_model::search::a_round_begun_before_the_request_is_caught",
    ),
    lease(
        "NewLeaderDoesNotWait",
        "lease_model::search::a_new_leader_that_does_not_wait_is_caught",
    ),
    lease(
        "RestartedLeaderCountsFromZero",
        "lease_model::search::a_restarted_leader_that_counts_from_zero_is_caught",
    ),
    lease(
        "WaitWithoutDrift",
        "lease_model::search::a_wait_without_drift_is_caught",
    ),
    lease(
        "GuardDependsOnTheDaemon",
        "lease_model::search::a_guard_that_depends_on_the_daemon_is_caught",
    ),
    lease(
        "LeaseLengthNotInTheAnswer",
        "lease_model::search::lease_length_missing_from_reply_is_caught",
    ),
    lease(
        "ReadyForgetsALongerLease",
        "lease_model::search::a_longer_lease_applied_only_after_the_restart_is_caught",
    ),
    lease(
        "ForgetsThePreviousLength",
        "lease_model::search::a_new_leader_that_forgets_the_previous_length_is_caught",
    ),
    lease(
        "ReadyAfterARestart",
        "lease_model::search::a_leader_that_is_ready_at_once_after_a_restart_is_caught",
    ),
    lease(
        "PromotesWithoutARenewal",
        "lease_model::search::a_promotion_without_a_renewal_is_caught",
    ),
    durability("OldRuleNotBlocked"),
    durability("NewRuleNotBlocked"),
    durability("ActivatedBeforeX"),
    durability("SealedWithReceiver"),
    durability("LsnWithoutTimeline"),
    durability("NoActivationBarrier"),
    durability("NamesWithoutSlots"),
    durability("NoJointRule"),
    durability("NameBeforeProvenance"),
    durability("GrantReused"),
    durability("GrantWithoutIncarnation"),
    durability("ReportReused"),
    durability("OlderRuleApplied"),
    durability("ProposalSupersedes"),
    durability("LiveDroppedAtGrant"),
    durability("NamesWithoutLife"),
    durability("DegradesAlone"),
    durability("XBeforeInForce"),
    durability("SetAndWithdrawn"),
    durability("RunningPrimarySeals"),
    programs(
        "ServesByRole",
        "daemon",
        "http::a_primary_path_never_answers_200_on_a_lease_of_another_epoch",
        "left: 200",
    ),
    programs(
        "RenewsWithoutQuorum",
        "daemon",
        "raft_group::a_leader_without_a_quorum_refuses_renewals_and_writes",
        "Ok(LeaseRenewal",
    ),
    programs(
        "ReadyWithoutAnEntry",
        "daemon",
        "raft_group::restarted_leader_is_not_ready_until_it_commits_an_entry",
        "is_ready",
    ),
    programs(
        "StorePutBackGoesOn",
        "daemon",
        "raft_group::peers_detect_a_store_with_both_files_rolled_back",
        "no failure yet",
    ),
    programs(
        "VotesWithoutSync",
        "daemon",
        "raft_store::power_loss_at_any_time_loses_no_acknowledged_write",
        // Either the restarted daemon or the test may detect the loss first.
        " is lost|was rolled back",
    ),
    programs(
        "PromisesWithoutSync",
        "daemon",
        "member_record::power_cut_loses_no_acknowledged_record_change",
        "the power cut lost an acknowledged change",
    ),
    programs(
        "PostmasterOnly",
        "guard",
        "fencing::postmaster_crash_leaves_no_busy_orphan_without_cgroup",
        "the guard must not wait for the deadline",
    ),
    programs(
        "NoDeathSignal",
        "guard",
        "fencing::postgres_dies_with_guard_without_cgroup",
        "PostgreSQL is gone",
    ),
    programs(
        "EmptyAtRest",
        "postgres",
        "status::x21_a_fence_set_on_a_standby_holds_the_first_commit_after_its_promotion",
        "left: \"\"",
    ),
    programs(
        "SignalNotPutBack",
        "postgres",
        "server::external_pg_ctl_start_of_an_old_primary_is_read_only",
        "left: \"f\"",
    ),
    programs(
        "StartsWithoutBarrier",
        "postgres",
        "manual_start::interrupted_start_as_the_primary_blocks_a_manual_start",
        "a second primary",
    ),
    programs(
        "RestartsByItself",
        "postgres",
        "server::server_stays_down_after_a_child_process_crash",
        "the server restarted by itself",
    ),
    programs(
        "TimelineNotChosen",
        "postgres",
        "timelines::x20_promotion_uses_exactly_the_assigned_timeline_id",
        "promoted onto timeline 2 instead of 7",
    ),
    programs(
        "RewindWithoutMarker",
        "postgres",
        "rewind::x18_a_rewind_killed_in_the_middle_is_never_started",
        "copying: Ok(",
    ),
    programs(
        "SealsWithReceiver",
        "postgres",
        "replication::x10_cleared_conninfo_is_not_a_seal_while_walreceiver_runs",
        "Ok(())",
    ),
    programs(
        "EndNotProven",
        "postgres",
        "held_replay::crashed_delayed_standby_reports_end_of_wal_from_its_files",
        "no standby is running|waited for delayed replay",
    ),
    programs(
        "ArchivesWithoutEpoch",
        "scenarios",
        "backups::backup::a_server_without_an_epoch_archives_nothing",
        "archived without an epoch",
    ),
    programs(
        "GuardNeverKills",
        "scenarios",
        "failover::fencing::guard_fences_the_primary_when_the_daemon_stalls",
        "two primaries acknowledged|writers found the new primary",
    ),
    programs(
        "DegradesAlone",
        "scenarios",
        "replication::durability_standbys::primary_cut_off_from_standbys_is_replaced_without_degrading",
        "the primary degraded its sync quorum",
    ),
    programs(
        "FollowsBeforeProof",
        "scenarios",
        "replication::durability_failover::x28_a_diverged_old_primary_never_counts_before_it_was_rewound",
        "for: it streams again|has replayed",
    ),
    programs(
        "ReportedTimeIsNow",
        "campaigns",
        "site_campaign::a_disaster_keeps_every_commit_up_to_the_reported_time",
        "acknowledged rows are lost",
    ),
    programs(
        "ReturningSiteDoesNotAsk",
        "campaigns",
        "site_campaign::a_disaster_keeps_every_commit_up_to_the_reported_time",
        "a replaced server accepted a write",
    ),
    programs(
        "FinalPositionNotChecked",
        "campaigns",
        "site_campaign::switchovers_with_faults_lose_nothing_and_never_overlap",
        "acknowledged rows are lost",
    ),
    programs(
        "LostHostKeepsRunning",
        "campaigns",
        "site_campaign::a_recovery_keeps_the_settings_and_excludes_the_lost_hosts",
        "a replaced server accepted a write",
    ),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_mutant_has_a_description_and_a_test() {
        for component in Component::ALL {
            let mutants = component.mutants().expect("the mutant enum is readable");
            assert!(mutants.len() > 8, "{component:?}: {mutants:?}");
            for (name, description) in &mutants {
                assert!(!description.is_empty(), "{name} has no doc comment");
                let is_match = |row: &&Row| row.component == component && row.mutant == name;
                assert!(ROWS.iter().any(|row| is_match(&row)), "no test for {name}");
            }
            for row in ROWS.iter().filter(|row| row.component == component) {
                let exists = mutants.iter().any(|(name, _)| name == row.mutant);
                assert!(exists, "{} is not a variant of the mutant enum", row.mutant);
            }
        }
    }

    /// The source of the module that contains the row's test.
    fn test_module(row: &Row) -> Option<String> {
        let mut path = repository().join(match row.target {
            "sim" => "daemon/core/sim",
            "guard" => "daemon/guard/tests",
            "campaigns" => "jepsen/tests",
            "postgres" => "tests/postgres",
            "scenarios" => "tests/scenarios",
            "daemon" => "daemon/tests",
            _ => return None,
        });
        path.extend(row.test.split("::"));
        path.pop();
        let files = [
            path.with_extension("rs"),
            path.join("mod.rs"),
            path.join("main.rs"),
        ];
        files.iter().find_map(|file| fs::read_to_string(file).ok())
    }

    #[test]
    fn every_mutant_names_an_existing_test() {
        for row in ROWS {
            let name = row.test.rsplit("::").next().unwrap_or_default();
            let source = test_module(row).unwrap_or_default();
            let exists = source.contains(&format!("fn {name}("));
            assert!(exists, "{} has no test {}", row.target, row.test);
        }
    }

    /// The contents of all text files under `directory`.
    fn sources(directory: &Path) -> String {
        let entries = fs::read_dir(directory).expect("the directory is readable");
        let paths = entries.map(|entry| entry.expect("the entry is readable").path());
        paths
            .map(|path| {
                if path.is_dir() {
                    sources(&path)
                } else {
                    fs::read_to_string(path).unwrap_or_default()
                }
            })
            .collect()
    }

    /// The compiler does not report an unused variant of a public enum.
    #[test]
    fn every_mutant_of_the_programs_disables_some_code() {
        let directories = ["daemon/postgres/src", "daemon/src", "daemon/guard/src"];
        let source = directories.map(|path| sources(&repository().join(path)));
        for row in ROWS {
            let path = format!("Mutant::{}", row.mutant);
            let is_used = source.iter().any(|text| text.contains(&path));
            assert!(
                is_used || row.component != Component::Programs,
                "{path} is never checked"
            );
        }
    }
}
