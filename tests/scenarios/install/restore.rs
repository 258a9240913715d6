//! `init --restore`: a copy beside a running cluster, and the replacement of a lost one.

use anyhow::{Context, Result, ensure};
use cluster_tests::Runbook;
use cluster_tests::debian::admin::{self, archive_wal, ctl, join, psql};
use cluster_tests::debian::{Machine, Machines};

const REPOSITORY: &str = "/srv/shared/repository";
const KEY: &str = "/srv/shared/backup.key";
const PASSWORD: &str = "/srv/shared/app-password";
const ROWS: &str = "SELECT string_agg(v, ',' ORDER BY v) FROM orders";
const BEHAVIOR: &str = "SELECT current_setting('timezone'), current_setting('shared_preload_libraries'), \
    current_setting('lock_timeout'), count(*) FROM pg_hba_file_rules WHERE address LIKE '192.0.2.%'";

fn sql(host: &Machine, script: &str) -> Result<String> {
    psql(host, "dbname=postgres", script)
}

fn require_refusal(host: &Machine, arguments: &str, text: &str) -> Result<String> {
    let output = host.sh(&format!("! clusterctl --yes {arguments} 2>&1"))?;
    ensure!(output.contains(text), "{output}");
    Ok(output)
}

/// Returns the public key of its backups.
fn create_production(host: &Machine) -> Result<String> {
    let recipient = host.sh(&format!(
        "install -d -o postgres {REPOSITORY}; clusterd-backup key generate {KEY} | grep ^age1; chown postgres {KEY}
         mkdir -p /etc/clusterd/clusterd.toml.d; cat >/etc/clusterd/clusterd.toml.d/own.toml <<END
backup.identity = '{KEY}'
postgres.parameters = {{ shared_preload_libraries = 'pg_stat_statements', lock_timeout = '7min' }}
END"
    ))?;
    let recipient = recipient.trim().to_owned();
    ctl(host, "init --cluster shop --allow 192.0.2.1")?;
    host.sh(&format!("cp /etc/clusterd/app-password {PASSWORD}"))?;
    ctl(
        host,
        &format!("backup enable {REPOSITORY} --recipient {recipient}"),
    )?;
    ctl(
        host,
        "settings set parameters.timezone=Asia/Tokyo 'hba.10=host all all 192.0.2.2/32 scram-sha-256' 'backup_schedule=daily 03:17'",
    )?;
    sql(
        host,
        "CREATE TABLE orders AS SELECT 'a' AS v; \
        CREATE SUBSCRIPTION s CONNECTION 'host=/publisher' PUBLICATION p WITH (connect = false, synchronous_commit = on); \
        ALTER SUBSCRIPTION s ENABLE",
    )?;
    Ok(recipient)
}

fn require_restored_configuration(host: &Machine, recipient: &str) -> Result<()> {
    assert_eq!(sql(host, BEHAVIOR)?, "Asia/Tokyo|pg_stat_statements|7min|2");
    assert_eq!(sql(host, "SELECT subenabled FROM pg_subscription")?, "f");
    let settings = ctl(host, "settings show -o tsv")?;
    ensure!(
        settings.contains("03:17") && settings.contains(recipient),
        "{settings}"
    );
    let log = ctl(host, "logs --lines 1000")?;
    ensure!(!log.contains("/publisher"), "{log}");
    host.sh("! grep -r restore /etc/clusterd && ! ls -R /etc/clusterd | grep init")?;
    ctl(host, "wait --healthy --timeout 2min").map(drop)
}

/// Runs the commands that `init --restore` has printed for the secrets that joining hosts lack.
fn share_secrets(first: &Machine, second: &Machine, printed: &str) -> Result<()> {
    for start in ["secret rotate", "backup enable"] {
        let mut quoted = printed.split('`');
        let command = quoted.find(|it| it.starts_with(&format!("clusterctl {start}")));
        let command = command.with_context(|| format!("no `{start}` in: {printed}"))?;
        let command = command.replace("FILE", PASSWORD);
        first.sh(&format!("timeout 180 {command} --yes"))?;
    }
    second.sh(&format!(
        "test $(cat /etc/clusterd/app-password) = $(cat {PASSWORD})
         grep -q AGE-SECRET-KEY /var/lib/clusterd/backup-identity"
    ))?;
    Ok(())
}

#[test]
fn a_copy_leaves_production_alone_and_a_replacement_continues_its_backups() -> Result<()> {
    let machines = Machines::debian_13(&admin::install_package())?;
    let (production, staging) = (machines.add("production")?, machines.add("staging")?);
    let recipient = create_production(&production)?;
    let time = sql(&production, "SELECT now(); INSERT INTO orders VALUES ('b')")?;
    archive_wal(&production)?;

    let copy = format!("init --restore {REPOSITORY} --identity {KEY}");
    require_refusal(
        &staging,
        &format!("init --restore {REPOSITORY}"),
        "--identity",
    )?;
    require_refusal(
        &staging,
        &format!("{copy} --to '2001-01-01 00:00 UTC'"),
        "nothing was changed",
    )?;
    staging.sh(&format!(
        "clusterctl {copy} --take-over --dry-run 2>&1 | grep 'may still be running'"
    ))?;
    staging.sh("test -z \"$(find /etc/clusterd -name '*.toml')\"")?;
    // The guard locks a data directory that exists when it starts.
    staging.sh("install -d -o postgres -m 700 /srv/data")?;
    ctl(
        &staging,
        &format!("{copy} --to '{time}' --data-dir /srv/data"),
    )?;
    assert_eq!(sql(&staging, ROWS)?, "a");
    require_restored_configuration(&staging, &recipient)?;
    staging.sh(&format!(
        "ln -s {REPOSITORY} /srv/alias; install -d -o postgres /srv/own"
    ))?;
    for flags in ["/srv/alias", "/srv/own --copy /srv/alias"] {
        require_refusal(
            &staging,
            &format!("backup enable {flags}"),
            "belongs to another cluster",
        )?;
    }
    ctl(&staging, "backup enable /srv/own")?;
    staging.sh("timeout 60 sh -c 'until clusterctl status | grep HEALTHY; do sleep 1; done'")?;
    staging.power_off()?;
    production.power_off()?;

    let (first, second) = (machines.add("first")?, machines.add("second")?);
    let book = Runbook::read("runbooks/lost-site.md")?;
    book.require_text("clusterctl init --restore /srv/matriarch --take-over")?;
    let replace = format!("{copy} --take-over");
    let advice = require_refusal(
        &first,
        &format!("{replace} --timeout 1s"),
        "repeat this command",
    )?;
    first.power_off()?;
    first.power_on()?;
    require_refusal(&first, "init", "unfinished restore")?;
    let printed = ctl(&first, &replace)?;
    ensure!(printed.contains("cluster shop"), "{printed}");
    join(&second, "second", &first)?;
    // The command reloads the daemon while the first scheduled jobs run.
    let history = ctl(&first, "history --verbose -o json")?;
    ensure!(!history.contains("stopped during the run"), "{history}");
    ctl(&first, "switchover")?;
    // The former primary has none of the application's access rules until it streams again.
    ctl(&first, "wait --healthy --timeout 2min")?;
    require_restored_configuration(&first, &recipient)?;
    require_restored_configuration(&second, &recipient)?;
    sql(&second, "INSERT INTO orders VALUES ('c')")?;
    archive_wal(&second)?;

    // The lost host returns after all.
    production.power_on()?;
    production.sh(
        "timeout 60 sh -c 'until clusterctl status | grep \"another cluster\"; do sleep 1; done'",
    )?;
    production.sh("timeout 60 sh -c 'until clusterctl local probe /primary; do sleep 1; done'")?;
    require_refusal(&production, "backup prune", "another cluster")?;
    require_refusal(
        &production,
        &format!("backup enable {REPOSITORY} --take-over"),
        "cannot take over",
    )?;
    let options = format!("--repository {REPOSITORY} --identity {KEY}");
    first.sh(&format!(
        "{} clusterd-backup audit {options}",
        admin::AS_POSTGRES
    ))?;
    assert_eq!(
        admin::read_restored(&first, &options, |copy| psql(&first, copy, ROWS))?,
        "a,b,c"
    );
    production.power_off()?;
    share_secrets(&first, &second, &advice)?;
    machines.finish()
}

#[test]
fn a_replacement_returns_to_strict_mode_once_it_has_a_standby() -> Result<()> {
    let machines = Machines::debian_13(&admin::install_package())?;
    let lost = [machines.add("lost1")?, machines.add("lost2")?];
    lost[0].sh(&format!("install -d -o postgres {REPOSITORY}"))?;
    ctl(&lost[0], "init")?;
    join(&lost[1], "lost2", &lost[0])?;
    ctl(&lost[0], "settings set mode=strict")?;
    ctl(&lost[0], &format!("backup enable {REPOSITORY}"))?;
    archive_wal(&lost[0])?;
    lost.iter().try_for_each(Machine::power_off)?;

    let (first, second) = (machines.add("first")?, machines.add("second")?);
    let has_mode =
        |mode| format!("clusterctl settings show -o tsv | cut -f1,2 | grep -qx mode.{mode}");
    ctl(&first, &format!("init --restore {REPOSITORY} --take-over"))?;
    first.sh(&has_mode("sync"))?;
    sql(&first, "CREATE TABLE written_alone ()")?;
    join(&second, "second", &first)?;
    let is_strict = has_mode("strict");
    first.sh(&format!(
        "timeout 60 sh -c 'until {is_strict}; do sleep 0.5; done'"
    ))?;
    machines.finish()
}
