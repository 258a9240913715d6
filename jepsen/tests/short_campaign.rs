//! A short chaos run for CI, with all workloads and single-member faults. The report ends with the
//! command that reproduces the run.
#![allow(missing_docs)]

use std::process::Command;

/// Runs the chaos test. Its exit status also covers the required faults, rows and primary changes.
fn campaign(arguments: &[&str]) {
    let output = Command::new(env!("CARGO_BIN_EXE_cluster-jepsen"))
        .args(arguments)
        .output()
        .expect("could not start cluster-jepsen");
    let stdout = String::from_utf8_lossy(&output.stdout);
    println!("{stdout}");
    assert!(
        output.status.success(),
        "{}\n{stdout}\n{}",
        output.status,
        String::from_utf8_lossy(&output.stderr)
    );
}

#[test]
fn nothing_acknowledged_is_lost_whatever_clients_do_and_whoever_fails() {
    let seed = ["--seed", "1", "--rounds", "8"];
    let options = ["--mode", "sync", "--menu", "members", "--workload", "all"];
    campaign(&[seed.as_slice(), options.as_slice()].concat());
}
