//! The harness notices an error or a panic on an installed host.

use anyhow::Result;
use cluster_tests::debian::Machines;
use cluster_tests::debian::admin::{ctl, install_package};
use cluster_tests::{WAIT_TIMEOUT, wait_until};

#[test]
fn an_error_or_a_panic_fails_a_test_unless_it_is_declared() -> Result<()> {
    let machines = Machines::boot_debian_13(&["db1"])?;
    let host = machines.get("db1")?;
    host.sh(&install_package())?;
    ctl(&host, "init")?;
    for (script, text) in [
        (
            "echo = >>/etc/clusterd/clusterd.toml; pkill -HUP -x clusterd",
            "invalid configuration",
        ),
        (
            "systemd-run --unit=clusterd-other sh -c 'echo panicked at lease.rs; sleep 600'",
            "lease.rs",
        ),
    ] {
        machines.require_no_errors()?;
        host.sh(script)?;
        wait_until(text, WAIT_TIMEOUT, || match machines.require_no_errors() {
            Err(error) if error.to_string().contains(text) => Ok(()),
            other => Err(format!("{other:?}")),
        })?;
        machines.expect_error(text);
    }
    machines.finish()
}
