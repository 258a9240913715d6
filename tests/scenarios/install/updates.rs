//! Installed hosts of different sizes, and updates of their PostgreSQL packages.

use anyhow::{Result, ensure};
use cluster_tests::debian::admin::ctl;
use cluster_tests::debian::{Machine, Machines, PACKAGE};
use cluster_tests::{WAIT_TIMEOUT, wait_until};
use serde_json::Value;

const INSTALL: &str = "DEBIAN_FRONTEND=noninteractive apt-get install --yes";
const STARTED: &str = "SELECT extract(epoch FROM pg_postmaster_start_time())";

/// Builds the packages of a later day in `/srv/shared`: the server with a new version string of the
/// same length, and a major version 99 with Debian's own scripts, on which `postgresql` depends.
const BUILD_PACKAGES: &str = r#"
cd /var/tmp; major=$(ls /usr/lib/postgresql)
dpkg-deb --raw-extract /var/cache/apt/archives/postgresql-${major}_*.deb minor
LC_ALL=C sed -i 's/(Debian /(Update /g' minor/usr/lib/postgresql/$major/bin/*
sed -i 's/^Version: /&1:/' minor/DEBIAN/control
mkdir -p meta/DEBIAN major/DEBIAN major/usr/lib/postgresql/99
ln -s ../$major/bin major/usr/lib/postgresql/99/bin
cp minor/DEBIAN/postinst minor/DEBIAN/postrm major/DEBIAN
sed "s/postgresql-$major/postgresql-99/" minor/DEBIAN/templates >major/DEBIAN/templates
fields='Version: 99\nArchitecture: all\nMaintainer: none\nDescription: none\n'
printf "Package: postgresql-99\n$fields" >major/DEBIAN/control
printf "Package: postgresql\nDepends: postgresql-99\n$fields" >meta/DEBIAN/control
for name in minor major meta; do dpkg-deb -Znone --build $name /srv/shared/$name.deb; rm -r $name; done
"#;

#[test]
fn init_sizes_the_database_and_package_updates_wait_for_a_rolling_restart() -> Result<()> {
    let machines = Machines::from_template(&format!(
        "{INSTALL} -o APT::Keep-Downloaded-Packages=true {PACKAGE}\n{BUILD_PACKAGES}"
    ))?;
    let (db1, db2) = (machines.add("db1")?, machines.add("db2")?);
    init_sizes_and_join_warns(&db1, &db2)?;

    for host in [&db1, &db2] {
        let started = sql(host, STARTED)?;
        let server = format!("postgresql-{}", host.sh("ls /usr/lib/postgresql")?.trim());
        host.sh(&format!(
            "{INSTALL} /srv/shared/*.deb; apt-mark auto {server}; apt-get autoremove --yes"
        ))?;
        host.sh(&format!("dpkg -s {server} | grep 'ok installed'"))?;
        assert_eq!(host.sh("pg_lsclusters --no-header")?, "");
        assert_eq!(sql(host, STARTED)?, started);
    }
    wait_until("both restarts are pending", WAIT_TIMEOUT, || {
        let status = db1.sh("clusterctl status || true");
        let status = status.map_err(|error| format!("{error:#}"))?;
        let count = status.matches("pending restart (server_version").count();
        (count == 2).then_some(()).ok_or(status)
    })?;
    ctl(&db1, "restart --pending")?;
    for host in [&db1, &db2] {
        let version = sql(host, "SHOW server_version")?;
        ensure!(version.contains("(Update "), "{version}");
    }
    let standby_started = sql(&db2, STARTED)?;
    let is_later = format!("{STARTED} > {standby_started}");
    assert_eq!(sql(&db1, &is_later)?, "t", "the primary restarts last");
    let status = ctl(&db1, "status || true")?;
    ensure!(!status.contains("pending restart"), "{status}");

    // A member that an earlier release installed gets the protection with the package.
    let started = sql(&db2, STARTED)?;
    db2.sh(&format!(
        "rm /etc/apt/apt.conf.d/02matriarch
         apt-get --simulate autoremove | grep '^Remv postgresql-'
         dpkg --install {PACKAGE}
         ! apt-get --simulate autoremove | grep '^Remv postgresql-'"
    ))?;
    assert_eq!(sql(&db2, STARTED)?, started);

    // A Debian cluster of another version names the member's data.
    db1.sh(
        "install -d -o postgres /etc/postgresql/98/main
         echo \"data_directory = '$(echo /var/lib/postgresql/*/main)'\" >/etc/postgresql/98/main/postgresql.conf
         timeout 60 sh -c 'while pg_lsclusters | grep -q ^98; do sleep 0.2; done'
         pg_dropcluster --stop 98 main; test -s /var/lib/postgresql/*/main/global/pg_control",
    )?;
    db2.sh(
        "systemctl stop clusterd; data=$(echo /var/lib/postgresql/*/main)
         pg_createcluster $(ls /etc/postgresql) other; install -d -o postgres /etc/postgresql/99/main
         echo \"data_directory = '$data'\" >/etc/postgresql/99/main/postgresql.conf
         DEBIAN_FRONTEND=noninteractive apt-get purge --yes postgresql-99
         test -s $data/global/pg_control; test -s /etc/postgresql/*/other/postgresql.conf",
    )?;
    machines.finish()
}

fn init_sizes_and_join_warns(db1: &Machine, db2: &Machine) -> Result<()> {
    for (host, memory) in [(db1, "2G"), (db2, "1G")] {
        host.sh(&format!(
            "systemctl set-property clusterd-guard.service MemoryMax={memory} CPUQuota=150%"
        ))?;
    }
    db1.sh(
        "mkdir -p /etc/clusterd/clusterd.toml.d; cd /etc/clusterd/clusterd.toml.d
         printf '[settings.parameters]\\nWork_Mem = \"7MB\"\\n' >own.toml",
    )?;
    let plan = ctl(db1, "init --dry-run -o json 2>&1")?;
    for printed in ["shared_buffers = 512MB", "\"shared_buffers\": \"512MB\""] {
        ensure!(plan.contains(printed), "{plan}");
    }
    let result: Value = serde_json::from_str(&ctl(db1, "init -o json")?)?;
    assert_eq!(result["parameters"]["max_parallel_workers"], "1");

    let join = format!("join {} 2>&1", ctl(db1, "invite")?.trim());
    let output = ctl(db2, &join)?;
    ensure!(
        output.contains("too small") && output.contains("shared_buffers"),
        "{output}"
    );
    for host in [db1, db2] {
        let shown = sql(host, "SHOW shared_buffers; SHOW work_mem")?;
        assert_eq!(shown, "512MB\n7MB");
    }
    let settings = ctl(db1, "settings show -o tsv")?;
    ensure!(settings.contains("shared_buffers\t512MB"), "{settings}");
    Ok(())
}

fn sql(host: &Machine, script: &str) -> Result<String> {
    let psql = format!("cd /; sudo -u postgres psql -XAt <<'SQL'\n{script}\nSQL");
    Ok(host.sh(&psql)?.trim().to_owned())
}
