//! `clusterctl init --adopt` on a Debian host whose cluster has data, and `unmanage`.

use anyhow::{Context, Result, ensure};
use cluster_tests::debian::{Machine, Machines, PACKAGE};
use cluster_tests::{WAIT_TIMEOUT, wait_until};
use serde_json::Value;

const WAIT_HEALTHY: &str = "clusterctl wait --healthy --timeout 2min";
const STARTED: &str = "SELECT pg_postmaster_start_time()";
const ORDERS: &str = "SELECT count(*), sum(id) FROM orders";

#[test]
fn a_debian_cluster_with_data_is_adopted_and_other_hosts_join() -> Result<()> {
    let machines = Machines::boot(&["db1", "db2", "witness"])?;
    let (db1, db2) = (machines.get("db1")?, machines.get("db2")?);
    let witness = machines.get("witness")?;
    for host in [&db1, &db2, &witness] {
        host.sh(&format!(
            "DEBIAN_FRONTEND=noninteractive apt-get install --yes {PACKAGE}"
        ))?;
    }
    sql(
        &db1,
        "CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id",
    )?;
    sql(&db1, "CREATE ROLE app LOGIN PASSWORD 'old-password'")?;
    // Only its listen address and its socket's mode protect this server.
    db1.sh(
        "cd /etc/postgresql/*/main; echo 'host all all all trust' >>pg_hba.conf
        echo 'unix_socket_permissions = 0770' >>postgresql.conf; systemctl restart postgresql",
    )?;
    let certificate = sql(&db1, "SHOW ssl_cert_file")?;
    ensure!(certificate.contains("snakeoil"), "{certificate}");

    let started = sql(&db1, STARTED)?;
    let error = refusal(&db1, "clusterctl init --yes")?;
    ensure!(error.contains("--adopt"), "{error}");
    let report = db1.sh("clusterctl init --adopt --dry-run 2>&1")?;
    ensure!(report.contains("Rollback steps"), "{report}");
    db1.sh("test ! -e /etc/clusterd; grep -qx auto /etc/postgresql/*/main/start.conf")?;
    assert_eq!(sql(&db1, STARTED)?, started);

    // Debian's unit gets the server back, and it can be adopted again.
    db1.sh("clusterctl init --adopt; clusterctl unmanage --yes")?;
    // On a busy host, each reload of systemd prolongs the outage by seconds.
    let journal = db1.sh("journalctl --sync; journalctl _PID=1 --output cat")?;
    let stop = journal.rsplit_once("Stopping clusterd.service");
    let (_, outage) = stop.context("clusterd was not stopped")?;
    let is_reload = |line: &&str| line.trim_end_matches('.') == "Reloading";
    let reloads = outage.lines().filter(is_reload).count();
    ensure!((1..=2).contains(&reloads), "{reloads} reloads: {outage}");
    db1.sh("grep -qx auto /etc/postgresql/*/main/start.conf; pg_lsclusters | grep -q ' online '")?;
    assert_eq!(sql(&db1, "SHOW ssl_cert_file")?, certificate);

    let result = json(&db1, "clusterctl init --adopt")?;
    let string = result["join_string"].as_str().context("no join string")?;
    assert_eq!(result["parameters"], serde_json::json!({}));
    assert_eq!(sql(&db1, "SHOW shared_buffers")?, "128MB");
    assert_eq!(db1.sh("pg_lsclusters --no-header")?, "");
    // In `sync` mode, a member without standbys accepts writes.
    sql(&db1, "INSERT INTO orders VALUES (0)")?;
    db1.sh("PGPASSWORD=old-password psql -h 127.0.0.1 -U app postgres -c 'SELECT 1'")?;
    assert_eq!(json(&db1, "clusterctl init --adopt")?["changed"], false);

    let join = format!("clusterctl join {string}");
    sql(&db2, "CREATE TABLE precious ()")?;
    let error = refusal(&db2, &join)?;
    ensure!(error.contains("pg_dropcluster"), "{error}");
    sql(&db2, "DROP TABLE precious")?;
    db2.sh(&join)?;
    witness.sh(&format!("{join} --witness"))?;
    for host in [&db2, &witness] {
        host.sh("test -f /var/lib/postgresql/*/main.unused/PG_VERSION")?;
    }
    db1.sh(WAIT_HEALTHY)?;
    for host in [&db1, &db2] {
        let address = host.address();
        assert_eq!(
            sql(host, "SHOW listen_addresses")?,
            format!("localhost,{address}")
        );
        host.sh("test $(stat -c %a /run/postgresql/.s.PGSQL.5432) = 770")?;
        let error = witness.sh(&format!(
            "! psql -w -h {address} -U postgres -c SELECT 2>&1"
        ))?;
        ensure!(error.contains("no pg_hba.conf entry"), "{error}");
    }
    ensure!(
        !db1.sh("clusterctl doctor || true")?
            .contains("password-free-access")
    );
    wait_until("db2 verifies the primary", WAIT_TIMEOUT, || {
        let receiver = "SELECT status, conninfo LIKE '%verify-ca%' FROM pg_stat_wal_receiver";
        match sql(&db2, receiver) {
            Ok(row) if row == "streaming|t" => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;

    for host in [&db1, &db2] {
        sql(host, "DO 'BEGIN RAISE LOG ''a marker''; END'")?;
        host.sh("grep 'a marker' /var/log/postgresql/postgresql-*-main.log")?;
    }

    // Moving the data directory takes one edit, even if the guard keeps running.
    db2.sh(
        "systemctl stop clusterd; old=$(echo /var/lib/postgresql/*/main); mv $old $old-moved
         sed -i \"s|$old|&-moved|\" /etc/clusterd/clusterd.toml; systemctl start clusterd",
    )?;
    wait_until("db2 runs in the new directory", WAIT_TIMEOUT, || match sql(
        &db2,
        "SHOW data_directory",
    ) {
        Ok(path) if path.ends_with("-moved") => Ok(()),
        other => Err(format!("{other:?}")),
    })?;
    db1.sh(WAIT_HEALTHY)?;

    // The first host's clusterctl follows the new CA, and reaches members that joined later.
    for stage in ["", "--sign", "--finish"] {
        db1.sh(&format!("clusterctl tls rotate-ca --yes {stage}"))?;
    }
    db1.sh("systemctl stop clusterd; clusterctl wait --primary db2 --timeout 2min")?;
    assert_eq!(sql(&db2, ORDERS)?, "1001|500500");

    // Neither a boot nor the command that a package upgrade runs starts Debian's server.
    db1.power_off()?;
    db1.power_on()?;
    db1.sh("systemctl restart postgresql")?;
    db1.sh(WAIT_HEALTHY)?;
    let units = db1.sh("systemctl list-units --no-legend --state=active 'postgresql@*'")?;
    assert_eq!(units.trim(), "");
    assert_eq!(sql(&db1, ORDERS)?, "1001|500500");

    // Debian's tools cannot delete the adopted data.
    db1.sh(
        "systemctl stop clusterd clusterd-guard; pg_dropcluster --stop $(ls /etc/postgresql) main
         test -s /var/lib/postgresql/*/main/global/pg_control; systemctl start clusterd",
    )?;
    db1.sh(WAIT_HEALTHY)?;

    // A host that joined gets a unit, and keeps the cluster's settings and access rules.
    db2.sh("clusterctl settings set parameters.work_mem=9MB --yes")?;
    let error = refusal(&db1, "clusterctl unmanage --yes")?;
    ensure!(error.contains("db2 is the primary"), "{error}");
    db2.sh("mkdir /etc/systemd/system/postgresql-standalone.service; ! clusterctl unmanage --yes")?;
    db2.sh("rmdir /etc/systemd/system/postgresql-standalone.service; clusterctl unmanage --yes")?;
    for host in [&db1, &witness] {
        host.sh("clusterctl unmanage --standby --yes; ! pgrep -x 'postgres|clusterd'")?;
    }
    db2.shut_down()?;
    db2.power_on()?;
    let login = "PGPASSWORD=old-password psql 'host=127.0.0.1 user=app dbname=postgres \
                 sslmode=require' -Atc 'SHOW work_mem'";
    wait_until("db2 serves", WAIT_TIMEOUT, || match db2.sh(login) {
        Ok(value) if value.trim() == "9MB" => Ok(()),
        other => Err(format!("{other:?}")),
    })?;
    sql(&db2, "INSERT INTO orders VALUES (0)")?;
    assert_eq!(sql(&db2, ORDERS)?, "1002|500500");
    db2.sh("pg_lsclusters | grep 'standalone .* online '")?;
    machines.finish()
}

#[test]
fn a_standby_keeps_streaming_and_joins_with_its_data() -> Result<()> {
    let machines = Machines::from_template(&format!(
        "DEBIAN_FRONTEND=noninteractive apt-get install --yes {PACKAGE}"
    ))?;
    let (db1, db2, db3) = (
        machines.add("db1")?,
        machines.add("db2")?,
        machines.add("db3")?,
    );
    for host in [&db1, &db2] {
        host.sh("cd /etc/postgresql/*/main; echo \"listen_addresses = '*'\" >>postgresql.conf; \
            echo 'host replication replicator samenet scram-sha-256' >>pg_hba.conf; systemctl restart 'postgresql@*'")?;
    }
    sql(
        &db1,
        "CREATE ROLE replicator LOGIN REPLICATION PASSWORD 'old'",
    )?;
    for (standby, upstream) in [(&db2, &db1), (&db3, &db2)] {
        standby.sh(&format!("cd /var/lib/postgresql/[0-9]*; version=${{PWD##*/}}; systemctl stop postgresql@$version-main; rm -r main; \
         sudo -u postgres pg_basebackup -RC -S old -c fast -D main -d 'host={} user=replicator password=old'; \
         sudo -u postgres touch main/kept; systemctl start postgresql@$version-main",
        upstream.address()))?;
    }

    let result = json(&db1, "clusterctl init --adopt")?;
    sql(&db1, "CREATE TABLE orders AS SELECT 1 AS id")?;
    wait_until("the standby streams", WAIT_TIMEOUT, || {
        sql(&db3, ORDERS).map_err(|error| format!("{error:#}"))
    })?;
    let string = result["join_string"].as_str().context("no join string")?;
    for standby in [&db2, &db3] {
        wait_until("the standby streams again", WAIT_TIMEOUT, || {
            match sql(standby, "SELECT status FROM pg_stat_wal_receiver") {
                Ok(status) if status == "streaming" => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })?;
        standby.sh(&format!(
            "clusterctl join {string} --adopt; test -e /var/lib/postgresql/*/main/kept"
        ))?;
        assert_eq!(standby.sh("pg_lsclusters --no-header")?, "");
    }
    for upstream in [&db1, &db2] {
        assert_eq!(
            sql(
                upstream,
                "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'old'"
            )?,
            "0"
        );
    }
    db1.sh("clusterctl switchover --to db2 --yes")?;
    sql(&db2, "INSERT INTO orders VALUES (2)")?;
    assert_eq!(sql(&db2, ORDERS)?, "2|3");

    // Release 0.4.0 left the cluster registered.
    db3.sh(
        "cd /etc/postgresql/*/main; mv postgresql.conf.adopted postgresql.conf; echo disabled >start.conf
         timeout 60 sh -c 'while [ -e postgresql.conf ]; do sleep 0.2; done'",
    )?;

    // Each standby gets its slot on its former upstream back.
    db1.sh(WAIT_HEALTHY)?;
    db1.sh("clusterctl switchover --to db1 --yes")?;
    db1.sh(WAIT_HEALTHY)?;
    db1.sh("clusterctl unmanage --yes")?;
    for (standby, upstream) in [(&db2, &db1), (&db3, &db2)] {
        standby.sh("clusterctl unmanage --standby --yes")?;
        let slots = "SELECT slot_name FROM pg_replication_slots WHERE active";
        assert_eq!(sql(upstream, slots)?, "old");
        // The limits are in `/etc/postgresql`, and the cluster has not raised them.
        let overridden = "SELECT name FROM pg_file_settings \
                          WHERE sourcefile LIKE '%.auto.conf' AND name LIKE 'max%'";
        assert_eq!(sql(standby, overridden)?, "");
    }
    machines.finish()
}

/// Runs a statement through Debian's `psql` wrapper. Any warning is part of the result.
fn sql(host: &Machine, statement: &str) -> Result<String> {
    let psql = format!("cd /; sudo -u postgres psql -Atc \"{statement}\" 2>&1");
    Ok(host.sh(&psql)?.trim().to_owned())
}

fn json(host: &Machine, command: &str) -> Result<Value> {
    let output = host.sh(&format!("{command} -o json"))?;
    serde_json::from_str(&output).with_context(|| output.clone())
}

/// The output of a command that must exit with 3.
pub(super) fn refusal(host: &Machine, command: &str) -> Result<String> {
    host.sh(&format!(
        "code=0; {command} 2>&1 || code=$?; test $code = 3"
    ))
}
