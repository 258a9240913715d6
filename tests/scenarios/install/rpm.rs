//! The RPM, and `init`, `join`, `unmanage` and `upgrade` in the layout of PGDG's packages.

use anyhow::{Result, ensure};
use cluster_tests::debian::Machine;
use cluster_tests::debian::admin::{ctl, join};
use cluster_tests::debian::pgdg::{self, NEWER_RPM, RPM};

use super::adopt::refusal;
use super::package::{SESSION, WAIT_HEALTHY, open_session, query, require_of_both_units, upgrade};

const DATA_DIR: &str = "/var/lib/pgsql/17/data";
const TABLE: &str = "CREATE TABLE kept AS SELECT 42 AS answer";

#[test]
fn a_new_cluster_keeps_sessions_in_an_upgrade_and_data_in_a_removal() -> Result<()> {
    let machines = pgdg::machines()?;
    let (db1, db2) = (machines.add("db1")?, machines.add("db2")?);
    let db3 = machines.add("db3")?;
    let needs = db1.sh("rpm -q --requires matriarch")?;
    ensure!(needs.contains("libc.so.6(GLIBC_2."), "{needs}");
    db1.sh("rpm --verify --nodeps matriarch; test ! -e /etc/clusterd")?;
    db1.sh("cd /usr/share/doc/matriarch; test -s config/clusterd.toml; test -s docs/install.md")?;
    require_of_both_units(&db1, "ActiveState", "inactive")?;
    require_of_both_units(&db1, "UnitFileState", "disabled")?;

    // The earlier default applies where its directory exists.
    db3.sh("mkdir -p /var/lib/postgresql/17/main/file")?;
    let error = refusal(&db3, "clusterctl init --dry-run")?;
    ensure!(error.contains("postgresql/17/main is not empty"), "{error}");
    db3.sh("rm -r /var/lib/postgresql")?;

    // The package's service is enabled without a database, with an unused one, and not at all.
    db1.sh("systemctl enable postgresql-17; clusterctl init")?;
    pgdg::create_database(&db2)?;
    join(&db2, "db2", &db1)?;
    db2.sh(&format!("test -f {DATA_DIR}.unused/PG_VERSION"))?;
    db3.sh("mv /usr/pgsql-17 /usr/hidden")?;
    let string = ctl(&db1, "invite")?;
    let error = refusal(&db3, &format!("clusterctl join {}", string.trim()))?;
    ensure!(error.contains("dnf install postgresql17-server"), "{error}");
    db3.sh("mv /usr/hidden /usr/pgsql-17")?;
    join(&db3, "db3", &db1)?;
    db1.sh(WAIT_HEALTHY)?;
    for host in [&db1, &db2, &db3] {
        assert_eq!(query(host, "SHOW data_directory")?, DATA_DIR);
        assert_eq!(service(host)?, "inactive disabled");
    }
    let error = db1.sh("! clusterctl endpoint enable --yes 2>&1")?;
    ensure!(error.contains("dnf install pgbouncer"), "{error}");
    query(&db1, TABLE)?;

    let session = open_session(&db1)?;
    upgrade(&db1, &format!("rpm -U --nodeps {NEWER_RPM}"))?;
    ensure!(query(&db1, SESSION)? == session, "the session ended");
    require_of_both_units(&db1, "UnitFileState", "enabled")?;

    let secrets = "find /etc/clusterd -type f -exec cksum {} + | sort";
    let before = db1.sh(secrets)?;
    db1.sh("rpm -e matriarch; test ! -e /usr/bin/clusterd; test ! -e /usr/share/matriarch")?;
    assert_eq!(db1.sh(secrets)?, before);
    db1.sh("! pgrep -x 'postgres|clusterd.*'")?;
    let history = ctl(&db2, "history")?;
    ensure!(history.contains("switchover"), "{history}");
    db1.sh(&format!("rpm -i --nodeps {RPM}"))?;
    require_of_both_units(&db1, "ActiveState", "inactive")?;
    require_of_both_units(&db1, "UnitFileState", "disabled")?;
    db1.sh("systemctl enable --now clusterd-guard clusterd")?;
    db2.sh(WAIT_HEALTHY)?;
    assert_eq!(query(&db1, "TABLE kept")?, "42");
    machines.finish()
}

#[test]
fn a_database_is_adopted_given_back_and_upgraded() -> Result<()> {
    let machines = pgdg::machines()?;
    let (db1, db2) = (machines.add("db1")?, machines.add("db2")?);
    let witness = machines.add("witness")?;
    for host in [&db1, &db2] {
        pgdg::create_database(host)?;
        query(host, TABLE)?;
    }
    let error = refusal(&db1, "clusterctl init --yes")?;
    ensure!(error.contains("--adopt"), "{error}");
    db1.sh("clusterctl init --adopt; clusterctl unmanage --yes")?;
    assert_eq!(service(&db1)?, "active enabled");
    db1.sh("clusterctl init --adopt")?;
    assert_eq!(service(&db1)?, "inactive disabled");

    let command = format!("clusterctl join {}", ctl(&db1, "invite")?.trim());
    let error = refusal(&db2, &command)?;
    ensure!(error.contains("is not empty"), "{error}");
    assert_eq!(service(&db2)?, "active enabled");
    db2.sh(&format!(
        "systemctl stop postgresql-17; mv {DATA_DIR} {DATA_DIR}.mine; {command}"
    ))?;
    witness.sh(&format!("{command} --witness"))?;
    db1.sh(WAIT_HEALTHY)?;
    let log = ctl(&db1, "logs")?;
    ensure!(log.contains("database system is ready"), "{log}");

    let error = refusal(&db1, "clusterctl upgrade --to 18 --yes")?;
    ensure!(error.contains("/usr/pgsql-18/bin"), "{error}");
    let install = pgdg::server(&machines, 18)?;
    for host in [&db1, &db2] {
        host.sh(&install)?;
    }
    ctl(&db1, "upgrade --to 18")?;
    db2.shut_down()?;
    db2.power_on()?;
    db1.sh(WAIT_HEALTHY)?;
    for host in [&db1, &db2] {
        let sql = "SELECT current_setting('server_version_num')::int / 10000, answer FROM kept";
        assert_eq!(query(host, sql)?, "18|42");
        assert_eq!(service(host)?, "inactive disabled");
    }
    machines.finish()
}

/// Whether PGDG's service runs, and whether it starts at boot.
fn service(host: &Machine) -> Result<String> {
    let unit = "postgresql-17";
    let script = format!("echo $(systemctl is-active {unit}) $(systemctl is-enabled {unit})");
    Ok(host.sh(&script)?.trim().to_owned())
}
