//! Stock defaults, and configurations that PostgreSQL would not start with.

use anyhow::{Result, ensure};
use cluster_tests::{ClusterBuilder, WAIT_TIMEOUT, wait_until};

use super::{refused, set, shell, wait_sql, wait_status};

#[test]
fn initdb_choices_and_stock_timeouts_survive_a_failover() -> Result<()> {
    let mut cluster = ClusterBuilder::new("stock").start()?;
    let old = cluster.wait_replicating(WAIT_TIMEOUT)?;
    cluster.members[old].kill_host()?;
    let new = cluster.wait_other_primary(old, WAIT_TIMEOUT)?;
    for (name, value) in [
        ("default_text_search_config", "pg_catalog.english"),
        ("lc_time", "C.UTF-8"),
        ("wal_sender_timeout", "1min"),
        ("wal_receiver_timeout", "1min"),
        ("wal_retrieve_retry_interval", "5s"),
    ] {
        wait_sql(&cluster, new, &format!("SHOW {name}"), value)?;
    }
    wait_sql(&cluster, 3 - old - new, "SHOW wal_receiver_timeout", "5s")?;
    cluster.finish()
}

#[test]
fn directives_and_unstartable_changes_are_refused() -> Result<()> {
    let cluster = ClusterBuilder::new("refused").members(1, 0).start()?;
    cluster.wait_primary(WAIT_TIMEOUT)?;
    for (assignment, reason) in [
        (
            "primary.parameters.Include_If_Exists=more.conf",
            "directive",
        ),
        ("parameters.INCLUDE_DIR=conf.d", "directive"),
        (
            "hba.1=host all app,@users all trust",
            "must not reference a file",
        ),
        (
            "ident.1=, \"include\" more.conf",
            "must not reference a file",
        ),
        ("ident.1=,clusterd app postgres", "map clusterd"),
        ("parameters.log_filename=postgresql.auto.conf", "file name"),
        ("parameters.ssl=on", "server.crt"),
        (
            "parameters.superuser_reserved_connections=500",
            "must be less than",
        ),
    ] {
        let outcome = format!("{:?}", set(&cluster, &[assignment]));
        ensure!(
            outcome.starts_with("Err") && outcome.contains(reason),
            "{assignment}: {outcome}"
        );
    }
    set(
        &cluster,
        &["hba.1=host all app@example.org all reject # a,@b"],
    )?;
    for (anchor, addition, reason) in [
        (
            "[postgres.parameters]\n",
            "include = \"missing.conf\"\n",
            "missing.conf",
        ),
        (
            "[postgres.parameters]\n",
            "work_mem = \"plenty\"\n",
            "plenty",
        ),
        (
            "hba = [",
            "\"host all all all scram\", ",
            "invalid authentication method",
        ),
    ] {
        cluster.edit_config(0, anchor, &format!("{anchor}{addition}"))?;
        let (is_valid, output) = cluster.members[0].run_daemon(&["--check-config"])?;
        ensure!(!is_valid && output.contains(reason), "{addition}: {output}");
        cluster.edit_config(0, addition, "")?;
    }
    // The member's own config file may include a file, as in release 0.1.0.
    let included = cluster.folder.join("included.conf");
    std::fs::write(&included, "temp_buffers = 9MB\n")?;
    let anchor = "[postgres.parameters]\n";
    cluster.edit_config(0, anchor, &format!("{anchor}include = {included:?}\n"))?;
    cluster.ctl(&["reload", "--yes"])?;
    wait_until(
        "the included value is in effect",
        WAIT_TIMEOUT,
        || match cluster.sql(0, "SHOW temp_buffers") {
            Ok(value) if value == ["9MB"] => Ok(()),
            other => Err(format!("{other:?}")),
        },
    )?;
    cluster.finish()
}

#[test]
fn a_configuration_that_would_not_start_is_reported_while_the_server_runs() -> Result<()> {
    let cluster = ClusterBuilder::new("startable").members(1, 0).start()?;
    let member = &cluster.members[cluster.wait_primary(WAIT_TIMEOUT)?];
    let pid = member.postmaster_pid()?;
    let auto_conf = member.data_dir().join("postgresql.auto.conf");
    for (content, reason) in [
        ("shared_preload_libraries = 'uninstalled'", "uninstalled"),
        ("ssl = on\nssl_cert_file = 'gone.crt'", "gone.crt"),
        ("shared_buffers = 7TB", "memory and swap"),
        ("work_mem = '1", "syntax error"),
    ] {
        std::fs::write(&auto_conf, content)?;
        wait_status(&cluster, reason, true)?;
    }
    std::fs::write(&auto_conf, "timezone = 'US/Gone'")?;
    refused(&cluster, &["restart", &member.name, "--yes"], "US/Gone")?;
    let plan = cluster.ctl(&["switchover", "--dry-run"]);
    let plan = plan.unwrap_or_else(|error| format!("{error:#}"));
    ensure!(plan.contains("would not start again"), "{plan}");
    // Neither a managed parameter, which is removed, nor LATIN1 text prevents a start.
    std::fs::write(&auto_conf, b"port = 'x'\napp.name = 'caf\xe9'\n")?;
    shell(member, "chmod 755 \"$PGDATA\"")?;
    wait_status(&cluster, "permissions 0755", true)?;
    shell(member, "chmod 700 \"$PGDATA\"")?;
    wait_status(&cluster, "would not restart", false)?;
    ensure!(member.postmaster_pid()? == pid);
    cluster.finish()
}
