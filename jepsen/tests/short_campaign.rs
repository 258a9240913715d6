//! A short chaos run for CI, with all workloads and single-member faults. The report ends with the
//! command that reproduces the run.
#![allow(missing_docs)]

use std::process::Command;

/// Runs the chaos test. Its exit status also covers the required faults, rows and primary changes.
pub fn campaign(arguments: &[&str]) {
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
fn no_acknowledged_write_is_lost_across_workloads_and_faults() {
    let seed = ["--seed", "1", "--rounds", "8"];
    let options = ["--mode", "sync", "--menu", "members", "--workload", "all"];
    campaign(&[seed.as_slice(), options.as_slice()].concat());
}
