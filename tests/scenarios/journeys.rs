//! The scenarios that run as steps on shared clusters; see [`cluster_tests::journey`].

use anyhow::{Context, Result};
use cluster_tests::ClusterBuilder;
use cluster_tests::journey::{self, Step};

/// Makes the function of this name a step. Its test `alone` runs only with `--only`.
macro_rules! step {
    ($name:ident) => {
        pub mod $name {
            pub const STEP: cluster_tests::journey::Step = cluster_tests::journey::Step {
                name: stringify!($name),
                run: super::$name,
                has_load: true,
            };

            #[test]
            fn alone() -> anyhow::Result<()> {
                crate::journeys::run_alone(stringify!($name))
            }
        }
    };
}

/// Defines a test for each journey. The calls after a name adjust its cluster or its step.
macro_rules! journeys {
    ($(
        $(#[$comment:meta])*
        $name:ident $(.$option:ident $values:tt)* { $($($step:ident)::+ $(.$flag:ident())?,)+ }
    )+) => {
        fn all() -> Vec<(ClusterBuilder, Vec<Step>)> {
            vec![$((
                ClusterBuilder::standard(stringify!($name)) $(.$option $values)*,
                vec![$(crate::$($step)::+::STEP $(.$flag())?),+],
            )),+]
        }
        $(
            $(#[$comment])*
            #[test]
            fn $name() -> Result<()> {
                run(stringify!($name))
            }
        )+
    };
}

fn run(name: &str) -> Result<()> {
    let found = all().into_iter().find(|(cluster, _)| cluster.name == name);
    let (cluster, steps) = found.context("no such journey")?;
    journey::run(&cluster, &steps)
}

/// Runs one step on a new cluster like that of its journey.
pub fn run_alone(name: &str) -> Result<()> {
    let found = all().into_iter().find_map(|(cluster, steps)| {
        Some((cluster, steps.into_iter().find(|step| step.name == name)?))
    });
    let (cluster, step) = found.context("no journey has this step")?;
    journey::run(&cluster, &[step])
}

journeys! {
    /// A failed or partitioned primary is fenced, and `sync` mode loses nothing.
    fencing {
        replication::durability_failover::sync_mode_loses_no_row_on_primary_crash_freeze_or_partition,
        failover::fencing::failed_primary_never_acknowledges_alongside_its_successor.without_load(),
        failover::partition::partitioned_primary_never_acknowledges_alongside_successor.without_load(),
    }

    /// Role changes, a replaced member, and a restore across all of them.
    essentials {
        planned_work::requests::switchover_to_best_candidate_and_back_to_a_named_member,
        membership::member_with_an_empty_disk_is_replaced_under_its_name,
        failover::primary_host_loss_fails_over_and_rejoins_twice,
        backups::backup::pitr_undoes_an_accidental_delete_across_a_failover,
    }

    /// Parameters, access rules and configuration files.
    settings {
        settings::parameters::parameters_follow_the_settings_and_bad_ones_change_nothing,
        settings::reload::reload_rereads_config_without_interrupting_clients,
        settings::lowering::a_lower_value_reaches_every_member_while_clients_write,
        planned_work::unlogged::restarts_keep_unlogged_tables_and_a_switchover_names_them,
        settings::access::access_rules_follow_the_role_and_never_lock_out_members,
        settings::parameters::a_change_names_each_member_on_which_it_has_no_effect,
        settings::parameters::a_library_is_checked_and_then_preloaded_on_every_member,
    }

    /// Slots, synchronous quorums, and cascading, delayed and archive-only standbys.
    replication.setting(r#"parameters = { wal_level = "logical", max_logical_replication_workers = 0 }"#) {
        replication::durability_standbys::settings_change_the_sync_quorum_of_a_running_cluster,
        status::readiness::verdict::a_delayed_standby_is_healthy_and_blocks_nothing,
        replication::cascade::cascading_standby_uses_tagged_upstream_or_falls_back,
        replication::archive_only::archive_only_standby_follows_a_failover_until_untagged,
        slots::logical_slots::undeclared_slots_follow_a_switchover_until_they_are_dropped,
        slots::unsafe_subscriptions_and_undeclared_or_excess_slots_are_reported,
    }

    /// Restores in place, repairs and recovery objectives.
    backups {
        restore::in_place::in_place_restore_reaches_the_target_and_resumes_service.without_load(),
        drills::report::the_report_shows_a_failover_a_restore_test_and_a_drill,
        backups::streaming::wal_streaming_loses_under_a_second_when_all_hosts_fail,
    }

    /// Tokens, roles, the audit log and support bundles.
    security {
        security::audit::audit_log_survives_failover_and_refusals_and_detects_tampering,
        bad_input::changes_without_the_token_are_refused,
        status::explanations::bundle_covers_reachable_members_and_contains_no_secrets,
        status::diagnostics::an_operator_sees_who_blocks_whom_and_only_an_admin_sees_statements_and_logs,
        security::roles::named_token_has_its_role_across_a_failover_until_it_is_revoked,
    }

    /// A browser, a Nagios plugin and HAProxy. The page comes first, because it expects no earlier failover.
    integrations {
        status::page::page_shows_the_cluster_and_a_failover_without_a_reload,
        status::patroni_clients::check_patroni_is_right_in_both_directions_and_patch_takes_patronis_keys,
        endpoint::proxy::haproxy_sends_writes_to_the_primary_and_reads_to_standbys,
    }

    /// Requests of an operator.
    operations {
        status::readiness::verdict::routine_work_is_no_problem,
        planned_work::planned::a_scheduled_switchover_survives_the_loss_of_the_raft_leader,
        planned_work::requests::paused_cluster_does_not_fail_over_until_resumed,
        runbooks::corrupt_member_is_recloned_after_switchover_if_primary,
        failover::collations::a_mismatch_on_every_host_is_reported_and_blocks_no_failover,
        status::diagnostics::the_history_has_the_outage_of_a_standby,
    }

    /// Crashes, held replay, drills and a manual promotion.
    faults {
        replication::rejoin::crashed_primary_hands_its_unsent_wal_to_its_successor.without_load(),
        endpoint::lost_members::a_frozen_host_loses_its_locks_but_one_without_a_daemon_does_not,
        failover::by_hand::manually_promoted_standby_is_killed_and_recloned,
        drills::failover::every_fault_is_survived_without_a_lost_row,
        membership::bootstrap::second_start_keeps_cluster_and_data,
        replication::durability_held::failover_with_paused_and_delayed_standbys_loses_no_row,
    }

    /// Two databases and a witness.
    witness.members(2, 1) {
        status::monitoring::members_serve_every_metric_that_alerts_dashboard_and_documentation_name,
        membership::two_databases_and_a_witness_fail_over,
        replication::durability_strict::strict_primary_blocks_writes_until_its_standby_returns,
        replication::durability_faults::x7_client_using_a_standby_name_cannot_replicate,
        planned_work::operations::open_operations_are_listed_until_they_are_cancelled_or_confirmed.without_load(),
    }
}
