//! Site campaigns. The short ones have fixed faults, so that they also detect the mutants of
//! `cargo xtask mutants`. Those in `long` run only with `cargo xtask test --all`.
#![allow(missing_docs)]

use std::process::Command;

fn campaign(arguments: &str) {
    let status = Command::new(env!("CARGO_BIN_EXE_cluster-jepsen"))
        .arg("sites")
        .args(arguments.split(' '))
        .status()
        .expect("could not start cluster-jepsen");
    assert!(status.success(), "{arguments}: {status}");
}

#[test]
fn switchovers_with_faults_lose_nothing_and_never_overlap() {
    campaign("switchover --rounds 1 --fault held-stall,cut,stall");
}

#[test]
fn a_disaster_keeps_every_commit_up_to_the_reported_time() {
    campaign("disaster --rounds 1 --fault cut");
}

#[test]
fn a_recovery_keeps_the_settings_and_excludes_the_lost_hosts() {
    campaign("recovery --rounds 1 --fault stall");
}

mod long {
    use super::campaign;

    #[test]
    fn switchovers_survive_link_faults_and_daemon_kills() {
        campaign("switchover --rounds 6");
    }

    #[test]
    fn disasters_alternate_between_the_sites() {
        campaign("disaster --rounds 4");
    }

    #[test]
    fn a_recovered_cluster_can_be_recovered_again() {
        campaign("recovery --rounds 2");
    }
}
