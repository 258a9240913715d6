//! Switchovers, restarts and reboots, which no client of transaction pooling may notice.

use anyhow::{Context as _, Result, ensure};
use cluster_tests::applications::Applications;
use cluster_tests::{WAIT_TIMEOUT, wait_until};

use super::access::fails_with;
use super::{SHARED, Site, eventually, expect_errors};

/// Runs `work`, and fails if any driver on any path has had an error.
pub(super) fn unnoticed(
    paths: &[Applications],
    event: &str,
    work: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let marks: Vec<_> = paths.iter().map(Applications::mark).collect();
    work().context(event.to_owned())?;
    paths
        .iter()
        .zip(&marks)
        .try_for_each(|(path, mark)| expect_errors(path, mark, 0, event))
}

/// Runs `work` while a transaction through the endpoint stays open, until `work` calls its argument.
fn with_open_transaction<T>(
    site: &Site,
    work: impl FnOnce(&dyn Fn() -> Result<()>) -> Result<T>,
) -> Result<(T, Result<String>)> {
    site.application.sh("rm -f /tmp/commit")?;
    let script = "BEGIN; SELECT 'long';\n\\! until [ -e /tmp/commit ]; do sleep 0.1; done\nCOMMIT;";
    let end = || site.application.sh("touch /tmp/commit").map(drop);
    std::thread::scope(|scope| {
        let transaction = scope.spawn(|| site.query("", script));
        let is_old = "SELECT count(*) FROM pg_stat_activity WHERE query = 'SELECT ''long'';' AND xact_start < now() - interval '1s'";
        let result = wait_until("an open transaction", WAIT_TIMEOUT, || {
            match site.sql(is_old) {
                Ok(count) if count == "1" => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
        let result = result.and_then(|()| work(&end));
        end()?;
        Ok((result?, transaction.join().ok().context("psql panicked")?))
    })
}

/// A switchover waits for an open transaction, and other clients commit meanwhile.
pub(super) fn switch_over(site: &Site, paths: &[Applications; 2]) -> Result<()> {
    let old = site.primary()?;
    let waits =
        || old.sh("journalctl -u clusterd | grep -c 'waiting for a pooled transaction' || true");
    let earlier = waits()?;
    unnoticed(paths, "a switchover behind a long transaction", || {
        let (_, transaction) = with_open_transaction(site, |commit| {
            site.ctl("switchover --no-wait")?;
            eventually("the switchover waits", || {
                ensure!(waits()? != earlier);
                Ok(())
            })?;
            paths.iter().try_for_each(Applications::wait_for_commits)?;
            ensure!(site.primary()?.name() == old.name(), "it did not wait");
            commit()
        })?;
        transaction?;
        wait_until("another primary", WAIT_TIMEOUT, || match site.primary() {
            Ok(new) if new.name() != old.name() => Ok(()),
            other => Err(format!("{:?}", other.map(|it| it.name()))),
        })?;
        site.wait_until_healthy()
    })?;
    unnoticed(paths, "a switchover", || {
        site.ctl("switchover")
            .and_then(|_| site.wait_until_healthy())
    })
}

/// The address must have moved when the daemon exits. Until then, its clients are held.
pub(super) fn stop_vip_holder(site: &Site, [vip, own]: &[Applications; 2]) -> Result<()> {
    let holder = site.vip_holder()?;
    unnoticed(std::slice::from_ref(own), "a stop of clusterd", || {
        let states = holder.sh(
            "systemctl stop clusterd; systemctl show -P ActiveState clusterd-pooler clusterd-vip",
        )?;
        assert_eq!(Vec::from_iter(states.split_whitespace()), ["inactive"; 2]);
        vip.wait_for_commits()
    })?;
    holder.sh("systemctl start clusterd")?;
    site.wait_until_healthy()
}

/// Poolers refuse their clients while the cluster is stopped, and return with it.
fn stop_and_start(site: &Site, own: &str) -> Result<()> {
    site.ctl("stop --yes")?;
    eventually("the poolers stop", || {
        let error = site.psql(&format!("{own} connect_timeout=3"), "SELECT 1");
        let error = format!("{:#}", error.err().context("a query succeeded")?);
        ensure!(error.contains("Connection refused"), "{error}");
        for member in &site.members {
            let state = member.sh("systemctl show -P ActiveState clusterd-pooler")?;
            ensure!(state.trim() == "inactive", "{state}");
        }
        Ok(())
    })?;
    let broken = &site.members[1];
    broken.sh("systemctl mask --runtime clusterd-pooler")?;
    fails_with(site.ctl("start --timeout 30s"), "endpoint is not ready")?;
    broken.sh("systemctl unmask --runtime clusterd-pooler")?;
    site.ctl("start")?;
    site.vip_holder()?;
    eventually("the poolers serve", || {
        site.query("", "SELECT 1")?;
        site.psql(own, "SELECT 1").map(drop)
    })
}

#[test]
fn restarts_reloads_and_reboots_cause_no_error_and_a_stuck_transaction_is_not_killed() -> Result<()>
{
    let site = Site::with_endpoint()?;
    let (through_vip, own) = (site.through_vip()?, site.attach(SHARED)?);
    let paths = [through_vip, site.start(own.clone())?];
    let primary = site.primary()?;
    unnoticed(&paths, "a restart in place", || {
        site.ctl(&format!("restart {}", primary.name())).map(drop)
    })?;
    unnoticed(&paths, "a rolling restart", || {
        site.ctl("settings set parameters.max_connections=120")?;
        site.ctl("restart --pending")
            .and_then(|_| site.wait_until_healthy())
    })?;
    for member in &site.members {
        unnoticed(&paths, "a restart of the daemon", || {
            member
                .sh("systemctl restart clusterd")
                .and_then(|_| site.wait_until_healthy())
        })?;
    }

    site.ctl("endpoint enable --wait 3s")?;
    let primary = site.primary()?;
    for command in [
        "switchover".to_owned(),
        format!("restart {}", primary.name()),
    ] {
        unnoticed(&paths, &command, || {
            let (result, transaction) = with_open_transaction(&site, |_| Ok(site.ctl(&command)))?;
            let error = format!("{:#}", result.err().context("it did not fail")?);
            ensure!(error.contains("pg_terminate_backend"), "{error}");
            transaction.map(drop)
        })?;
    }

    // Only a pooler outside the database hosts hides the reboot of the host that has the address.
    let holder = site.vip_holder()?;
    if holder.name() != primary.name() {
        site.ctl(&format!("switchover --to {}", holder.name()))?;
        site.wait_until_healthy()?;
    }
    unnoticed(&paths[1..], "a reboot of the primary's host", || {
        holder.shut_down()?;
        paths[0].wait_for_commits()?;
        holder.power_on().and_then(|()| site.wait_until_healthy())
    })?;
    ensure!(
        site.vip_holder()?.name() != holder.name(),
        "the address moved back"
    );
    paths.iter().try_for_each(Applications::finish)?;
    let login = format!("{} user=app password={}", own[0], site.password);
    stop_and_start(&site, &login)?;
    site.machines.finish()
}
