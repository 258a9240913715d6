//! The container image and the Compose file, under load.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cluster_tests::clients::sql::{self, Login};
use cluster_tests::clients::writer::{self, WriterOptions, clock};
use cluster_tests::compose::{Compose, PROJECT, container};
use cluster_tests::status::Status;
use cluster_tests::{Runbook, Writers, wait_until};

const MEMBERS: [&str; 3] = ["db1", "db2", "db3"];
const PASSWORD: &str = "it-is:a-secret";
const UP: &str = "podman-compose up -d";
const UPDATE: &str = "for member in db1 db2 db3; do
        podman-compose stop -t 90 $member && podman-compose up -d --force-recreate $member
        podman-compose exec -T $member clusterctl wait --healthy --timeout 5m || break
    done
    podman-compose up -d --force-recreate db";
const LIMIT: Duration = Duration::from_secs(120);

type Step = (&'static str, fn(&Deployment) -> Result<()>);

#[test]
fn no_row_is_lost_when_containers_are_killed_or_recreated() -> Result<()> {
    run_under_load(&[
        ("start", starts_with_backups_and_logs),
        ("kill", kill),
        ("down and up", down_and_up),
    ])
}

#[test]
fn no_row_is_lost_when_containers_are_paused_cut_off_emptied_or_updated() -> Result<()> {
    run_under_load(&[
        ("start", starts_with_backups_and_logs),
        ("pooler on members", members_run_their_own_poolers),
        ("pause", pause),
        ("disconnect", disconnect),
        ("lost volume", first_member_loses_its_volume),
        ("image update", update_the_image),
        ("stop and start", stop_and_start),
        ("restore", restore_a_table),
    ])
}

fn run_under_load(steps: &[Step]) -> Result<()> {
    let compose = Compose::prepare()?;
    Runbook::read("../README.md")?.require_text(UP)?;
    compose.sh(&format!(
        "echo POSTGRES_PASSWORD={PASSWORD} > .env; umask 022; mkdir initdb.d; \
         echo '{}' > initdb.d/1.sql; \
         echo 'psql -c \"CREATE TABLE marker AS SELECT 1\"' > initdb.d/2.sh; {UP}",
        writer::TABLE
    ))?;
    let volumes = compose.sh("podman volume ls --quiet")?;
    let is_named = |volume: &str| volume.starts_with(PROJECT);
    ensure!(
        volumes.lines().all(is_named),
        "`down -v` would leave some of: {volumes}"
    );
    let options = WriterOptions {
        servers: vec![("127.0.0.1".to_owned(), 5432)],
        retry_delay: Duration::from_millis(200),
        login: login(),
        writers: 3,
        first: 0,
        connect_timeout: Duration::from_secs(5),
        statement_timeout: Duration::from_secs(30),
        pause: Duration::from_millis(20),
        stays_on_standby: false,
    };
    let writers = Writers::start(compose.runtime.handle(), &options);
    let deployment = Deployment { compose, writers };
    for (name, step) in steps {
        let (began, from) = (Instant::now(), clock());
        let result = step(&deployment).and_then(|()| deployment.settle());
        result.with_context(|| format!("step {name}\n{}", deployment.logs()))?;
        let outage = deployment.writers.so_far().outage(from, clock());
        eprintln!(
            "step {name} passed in {:.0?}; longest outage {outage:.1?}",
            began.elapsed()
        );
    }
    Ok(())
}

fn login() -> Login {
    Login {
        user: "postgres".to_owned(),
        password: PASSWORD.to_owned(),
        database: "app".to_owned(),
    }
}

struct Deployment {
    compose: Compose,
    writers: Writers,
}

impl Deployment {
    fn podman(&self, command: &str, service: &str) -> Result<String> {
        self.compose
            .sh(&format!("podman {command} {} 2>&1", container(service)))
    }

    fn logs(&self) -> String {
        let tail = |name| {
            format!(
                "== {name}\n{}\n",
                self.podman("logs --tail 25", name).unwrap_or_default()
            )
        };
        ["db", "db1", "db2", "db3"].map(tail).concat()
    }

    /// Waits until the command succeeds and prints `text`.
    fn await_output(&self, text: &str, run: impl Fn() -> Result<String>) -> Result<()> {
        wait_until(text, LIMIT, || match run() {
            Ok(output) if output.contains(text) => Ok(()),
            Ok(output) => Err(output),
            Err(error) => Err(format!("{error:#}")),
        })
    }

    fn primary(&self) -> Result<&'static str> {
        let status = Status::parse(&self.compose.exec("db1", "clusterctl status -o json")?)?;
        Ok(MEMBERS[status.primary(&MEMBERS)?])
    }

    fn await_writes(&self) -> Result<()> {
        let since = clock();
        wait_until("a commit through the address", LIMIT, || {
            let history = self.writers.so_far();
            let is_new = history.rows.iter().any(|row| row.invoked > since);
            is_new.then_some(()).ok_or_else(|| "none".to_owned())
        })
    }

    /// Requires a healthy cluster that accepts writes and has every acknowledged row.
    fn settle(&self) -> Result<()> {
        self.await_writes()?;
        self.compose
            .exec("db1", "clusterctl wait --healthy --timeout 2min")?;
        let history = self.writers.so_far();
        let missing = self
            .compose
            .runtime
            .block_on(self.compose.runtime.spawn(async move {
                let client = sql::connect(&login().config("127.0.0.1", 5432), LIMIT).await?;
                history.missing(&client).await
            }))??;
        ensure!(missing.is_empty(), "lost rows: {missing:?}");
        Ok(())
    }

    /// Applies a fault to the primary's container until another member commits.
    fn interrupt_primary(&self, fault: &str, repair: &str) -> Result<()> {
        let primary = self.primary()?;
        self.podman(fault, primary)?;
        self.await_writes()?;
        self.podman(repair, primary).map(drop)
    }
}

fn starts_with_backups_and_logs(it: &Deployment) -> Result<()> {
    it.await_writes()?;
    let logs = || {
        Ok(MEMBERS
            .map(|name| it.podman("logs", name).unwrap_or_default())
            .concat())
    };
    it.await_output("Backups are enabled", logs)?;
    it.await_output("database system is ready to accept", logs)?;
    for service in ["db", "db1", "db2", "db3"] {
        it.await_output("", || it.podman("healthcheck run", service))?;
        let shown = it.podman("logs", service)? + &it.compose.exec(service, "ps -eww -o args")?;
        ensure!(!shown.contains(PASSWORD), "{shown}");
    }
    Ok(())
}

fn members_run_their_own_poolers(it: &Deployment) -> Result<()> {
    let create = r#"psql -c "CREATE ROLE web LOGIN PASSWORD 'web'""#;
    it.compose.exec(it.primary()?, create)?;
    it.compose.exec("db1", "clusterctl endpoint enable --yes")?;
    it.compose.exec("db2", "pkill -KILL -x pgbouncer")?;
    let query = "psql -At postgresql://web:web@db2:6432/app -c 'SELECT pg_is_in_recovery()::text'";
    it.await_output("false", || it.compose.exec("db", query))
}

fn kill(it: &Deployment) -> Result<()> {
    it.interrupt_primary("kill", "start")
}

fn pause(it: &Deployment) -> Result<()> {
    it.interrupt_primary("pause", "unpause")
}

fn disconnect(it: &Deployment) -> Result<()> {
    let (network, primary) = (format!("{PROJECT}_default"), it.primary()?);
    it.interrupt_primary(
        &format!("network disconnect {network}"),
        &format!("network connect --alias {primary} {network}"),
    )
}

fn first_member_loses_its_volume(it: &Deployment) -> Result<()> {
    it.podman("kill", "db1")?;
    it.await_writes()?;
    it.compose.sh("podman-compose down")?;
    it.compose
        .sh(&format!("podman volume rm {PROJECT}_db1; {UP} db1"))?;
    it.await_output("waiting for db2", || it.podman("logs", "db1"))?;
    it.compose.sh(UP)?;
    it.await_output("clusterctl members replace db1", || {
        it.podman("logs", "db1")
    })?;
    it.await_writes()?;
    it.compose
        .exec("db1", "test ! -e /var/lib/postgresql/main/PG_VERSION")?;
    it.compose
        .exec("db2", "clusterctl members replace db1 --yes")?;
    it.compose
        .exec("db2", "clusterctl wait --healthy --timeout 2min")
        .map(drop)
}

fn down_and_up(it: &Deployment) -> Result<()> {
    it.compose
        .sh(&format!("podman-compose down; {UP}"))
        .map(drop)
}

fn stop_and_start(it: &Deployment) -> Result<()> {
    it.compose.exec("db1", "clusterctl stop --yes")?;
    down_and_up(it)?;
    it.await_output("", || it.compose.exec("db1", "clusterctl start"))
}

fn update_the_image(it: &Deployment) -> Result<()> {
    it.compose.sh(
        "mkdir next; printf 'FROM localhost/matriarch\\nENV RELEASE=next\\n' > next/Containerfile; \
         podman build --format docker --tag matriarch next",
    )?;
    Runbook::read("guides/containers.md")?.require_text(UPDATE)?;
    it.compose.sh(UPDATE)?;
    for service in ["db1", "db2", "db3", "db"] {
        ensure!(it.compose.exec(service, "printenv RELEASE")? == "next");
    }
    it.settle()
}

fn restore_a_table(it: &Deployment) -> Result<()> {
    let primary = it.primary()?;
    let psql = |sql: &str| {
        it.compose
            .exec(primary, &format!("psql -At app -c '{sql}'"))
    };
    let time = psql("SELECT now()")?;
    psql("DROP TABLE marker")?;
    let restore = format!("clusterctl restore --yes --database app --table marker --to '{time}'");
    it.compose.exec("db1", &restore)?;
    ensure!(psql("TABLE marker")? == "1");
    Ok(())
}
