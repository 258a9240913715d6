//! The Debian package: its contents, an upgrade of a running cluster, and its removal.

use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::debian::{self, Machine, Machines, PACKAGE};
use cluster_tests::{WAIT_TIMEOUT, wait_until};

const HOSTS: [&str; 3] = ["db1", "db2", "witness"];
const INSTALL: &str = "DEBIAN_FRONTEND=noninteractive apt-get install --yes";
pub(super) const WAIT_HEALTHY: &str = "clusterctl wait --healthy --timeout 2min";
const NEWER_PACKAGE: &str = "/srv/shared/newer.deb";
pub(super) const SESSION: &str = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'";

#[test]
fn lintian_finds_no_error() -> Result<()> {
    let mut lintian = Command::new("lintian");
    lintian.args(["--no-cfg", "--allow-root", "--fail-on", "error"]);
    lintian.arg(debian::package()?);
    Host::run(lintian).map(drop)
}

#[test]
fn an_upgrade_keeps_sessions_and_a_purge_keeps_data() -> Result<()> {
    install_upgrade_and_purge(Machines::boot(&HOSTS)?)
}

#[test]
fn debian_13_keeps_sessions_in_an_upgrade_and_data_in_a_purge() -> Result<()> {
    install_upgrade_and_purge(Machines::boot_debian_13(&HOSTS)?)
}

fn install_upgrade_and_purge(machines: Machines) -> Result<()> {
    let (db1, db2) = (machines.get("db1")?, machines.get("db2")?);
    let witness = machines.get("witness")?;
    db1.sh(&format!("{INSTALL} {PACKAGE}"))?;
    db2.sh(&format!("{INSTALL} {PACKAGE}"))?;
    witness.sh(&format!("{INSTALL} --no-install-recommends {PACKAGE}"))?;
    require_of_both_units(&db1, "ActiveState", "inactive")?;
    require_of_both_units(&db1, "UnitFileState", "disabled")?;
    db1.sh("test ! -e /etc/clusterd")?;
    require_manual(&db1)?;

    db1.sh("clusterctl init --zone east-1")?;
    let invitation = db1.sh("clusterctl invite")?;
    db2.sh(&format!(
        "clusterctl join --zone west-2 {}",
        invitation.trim()
    ))?;
    witness.sh(&format!("clusterctl join --witness {}", invitation.trim()))?;
    db1.sh(WAIT_HEALTHY)?;
    for zone in ["db1.*east-1", "db2.*west-2"] {
        db1.sh(&format!("clusterctl settings show | grep 'zones.{zone}'"))?;
    }
    for machine in [&db1, &witness] {
        machine.sh("test -d /etc/clusterd/clusterd.toml.d")?;
    }
    let refusal = witness.sh("! clusterctl query -c 'SELECT 1' 2>&1")?;
    ensure!(
        refusal.contains("--username") && !refusal.contains("Password for"),
        "{refusal}"
    );
    query(&db1, "CREATE TABLE kept AS SELECT 42 AS answer")?;

    let session = open_session(&db1)?;
    build_newer_package(&machines)?;
    for machine in [&witness, &db2, &db1] {
        upgrade(machine, &format!("{INSTALL} {NEWER_PACKAGE}"))?;
    }
    ensure!(query(&db1, SESSION)? == session, "the session ended");
    db1.sh("systemctl is-active session.service")?;
    query(&db1, "INSERT INTO kept VALUES (43)")?;

    remove_and_purge(&db1)?;
    wait_until("db2 accepts writes", WAIT_TIMEOUT, || {
        query(&db2, "CREATE TABLE IF NOT EXISTS later ()").map_err(|error| format!("{error:#}"))
    })?;
    db1.sh(&format!("{INSTALL} {NEWER_PACKAGE}"))?;
    require_of_both_units(&db1, "ActiveState", "inactive")?;
    require_of_both_units(&db1, "UnitFileState", "disabled")?;
    db1.sh("systemctl enable --now clusterd-guard clusterd")?;
    db2.sh(WAIT_HEALTHY)?;
    let rows = query(&db1, "SELECT answer FROM kept ORDER BY 1")?;
    ensure!(rows == "42\n43", "{rows}");
    machines.finish()
}

pub(super) fn query(machine: &Machine, sql: &str) -> Result<String> {
    let output = machine.sh(&format!("cd /; sudo -u postgres psql -XAtc \"{sql}\""))?;
    Ok(output.trim().to_owned())
}

fn property(machine: &Machine, unit: &str, name: &str) -> Result<String> {
    let output = machine.sh(&format!("systemctl show --value -p {name} {unit}"))?;
    Ok(output.trim().to_owned())
}

pub(super) fn require_of_both_units(machine: &Machine, name: &str, expected: &str) -> Result<()> {
    for unit in ["clusterd.service", "clusterd-guard.service"] {
        let value = property(machine, unit, name)?;
        ensure!(value == expected, "{name} of {unit} is {value}");
    }
    Ok(())
}

fn require_manual(machine: &Machine) -> Result<()> {
    for (name, word) in [
        ("clusterctl", "switchover"),
        ("clusterd", "config"),
        ("clusterd-backup", "prune"),
        ("clusterd-guard", "watchdog"),
    ] {
        machine.sh(&format!(
            "cd /usr/share
             zgrep -q {word} man/man1/{name}.1.gz
             grep -q {word} bash-completion/completions/{name}
             grep -q {word} zsh/vendor-completions/_{name}
             grep -q {word} fish/vendor_completions.d/{name}.fish"
        ))?;
    }
    machine.sh("test -s /usr/share/man/man1/clusterctl-switchover.1.gz")?;
    let script = "/usr/share/bash-completion/completions/clusterctl";
    machine.sh(&format!("clusterctl completions bash | cmp - {script}"))?;
    let completed = machine.sh(&format!(
        "bash -c '. {script}; COMP_WORDS=(clusterctl switcho); COMP_CWORD=1
         _clusterctl clusterctl switcho clusterctl; echo $COMPREPLY'"
    ))?;
    ensure!(completed.trim() == "switchover", "{completed}");
    Ok(())
}

/// Starts a long query, and returns the PID of its backend.
pub(super) fn open_session(machine: &Machine) -> Result<String> {
    machine.sh("systemd-run --unit=session --uid=postgres psql -Xc 'SELECT pg_sleep(3600)'")?;
    wait_until("the session is open", WAIT_TIMEOUT, || {
        match query(machine, SESSION) {
            Ok(pid) if !pid.is_empty() => Ok(pid),
            other => Err(format!("{other:?}")),
        }
    })
}

/// Repacks the package with a higher version. Installing it replaces every file.
pub(super) fn build_newer_package(machines: &Machines) -> Result<()> {
    let tree = machines.folder().join("newer");
    let mut extract = Command::new("dpkg-deb");
    extract.arg("--raw-extract").arg(debian::package()?);
    extract.arg(&tree);
    Host::run(extract)?;
    let control = tree.join("DEBIAN/control");
    let text = fs::read_to_string(&control)?.replace("\nVersion: ", "\nVersion: 1:");
    fs::write(&control, text)?;
    let mut build = Command::new("dpkg-deb");
    build.args(["-Znone", "--build"]).arg(&tree);
    build.arg(machines.shared().join("newer.deb"));
    Host::run(build)?;
    Ok(fs::remove_dir_all(&tree)?)
}

/// Runs a command that installs a newer package, and checks that it replaced only the daemon.
pub(super) fn upgrade(machine: &Machine, command: &str) -> Result<()> {
    let guard = property(machine, "clusterd-guard.service", "MainPID")?;
    let output = machine.sh(&format!("{command} 2>&1"))?;
    ensure!(output.contains("clusterd runs the new version"), "{output}");
    let daemon = property(machine, "clusterd.service", "MainPID")?;
    let binary = machine.sh(&format!("readlink /proc/{daemon}/exe"))?;
    ensure!(binary.trim() == "/usr/bin/clusterd", "{binary}");
    ensure!(
        property(machine, "clusterd-guard.service", "MainPID")? == guard,
        "the guard was restarted"
    );
    machine.sh(WAIT_HEALTHY).map(drop)
}

fn remove_and_purge(machine: &Machine) -> Result<()> {
    let checksums =
        |paths: &str| machine.sh(&format!("find {paths} -type f -exec cksum {{}} + | sort"));
    let secrets = checksums("/etc/clusterd")?;
    machine.sh("apt-get remove --yes matriarch; test ! -e /usr/bin/clusterd")?;
    require_of_both_units(machine, "ActiveState", "inactive")?;
    machine.sh("test -s /var/lib/clusterd/member.json")?;
    let control =
        machine.sh("/usr/lib/postgresql/*/bin/pg_controldata /var/lib/postgresql/*/main")?;
    ensure!(control.contains("shut down"), "{control}");
    let data = checksums("/var/lib/clusterd /var/lib/postgresql")?;
    machine.sh("apt-get purge --yes matriarch")?;
    ensure!(
        checksums("/var/lib/clusterd /var/lib/postgresql")? == data,
        "the purge changed the data or the state directory"
    );
    ensure!(
        checksums("/etc/clusterd")? == secrets,
        "the configuration or a secret changed"
    );
    Ok(())
}
