//! Reloading a member's files under load keeps the process and causes no outage. Invalid files
//! change nothing.

use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cluster_tests::clients::{sql, writer};
use cluster_tests::cluster::config::{PASSWORD, TOKEN};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::member::{Member, POSTGRES_PORT, signal};
use cluster_tests::cluster::write_private;
use cluster_tests::{Cluster, ClusterBuilder, WAIT_TIMEOUT, wait_until};
use nix::sys::signal::Signal;

fn site(cluster: &Cluster, member: usize) -> Result<Option<String>, String> {
    let answer = cluster.get(member, "/patroni");
    let status = answer.map_err(|error| format!("{error:#}"))?.json();
    Ok(status["tags"]["site"].as_str().map(str::to_owned))
}

fn wait_site(cluster: &Cluster, member: usize, wanted: &str) -> Result<()> {
    let what = format!("the tag site={wanted}");
    wait_until(&what, WAIT_TIMEOUT, || match site(cluster, member)? {
        Some(found) if found == wanted => Ok(()),
        found => Err(format!("{found:?}")),
    })
}

fn reload_rereads_config_without_interrupting_clients(cluster: &mut Cluster) -> Result<()> {
    let primary = cluster.wait_replicating(WAIT_TIMEOUT)?;
    let name = cluster.members[primary].name.clone();
    let address = cluster.members[primary].host.address.clone();
    let login = cluster.login().config(&address, POSTGRES_PORT);
    let session = cluster.run(async move { sql::connect(&login, WAIT_TIMEOUT).await })?;
    let session = std::sync::Arc::new(session);
    let ask = |sql: &'static str| {
        let session = session.clone();
        let asked = async move { sql::column(&session, sql, WAIT_TIMEOUT).await };
        let answer = cluster.run(asked)?;
        answer.into_iter().next().context("a row")
    };
    let backend = ask("SELECT pg_backend_pid()::text")?;
    let epoch = || -> Result<String> {
        let answer = cluster.get(primary, "/primary")?;
        Ok(answer.json()["timeline"].to_string())
    };
    let (pid, timeline) = (cluster.members[primary].daemon_pid()?, epoch()?);
    let writers = cluster.start_writers(2)?;

    // Reload by request, with both clusterd keys and PostgreSQL parameters.
    let tags = "[[members]]";
    cluster.edit_config(
        primary,
        tags,
        "[tags.custom]\nsite = \"east\"\n\n[[members]]",
    )?;
    let parameters = "[postgres.parameters]\n";
    let more = "[postgres.parameters]\nwork_mem = \"9MB\"\n";
    cluster.edit_config(primary, parameters, more)?;
    cluster.ctl(&["reload", &name, "--yes"])?;
    wait_site(cluster, primary, "east")?;
    wait_until("work_mem of the file", WAIT_TIMEOUT, || {
        match ask("SHOW work_mem").map_err(|error| format!("{error:#}"))? {
            found if found == "9MB" => Ok(()),
            found => Err(found),
        }
    })?;

    // Reload by signal, as the unit's ExecReload does.
    cluster.edit_config(primary, "site = \"east\"", "site = \"west\"")?;
    let (is_reloaded, output) =
        cluster.members[primary].run_daemon(&["--reload", &pid.to_string()])?;
    ensure!(is_reloaded, "{output}");
    wait_site(cluster, primary, "west")?;

    // An invalid file is reported and changes nothing.
    cluster.edit_config(
        primary,
        "[tags.custom]\n",
        "[tags]\ncolour = [1]\n[tags.custom]\n",
    )?;
    let refused = cluster.ctl(&["reload", &name, "--yes"]);
    let message = format!("{:#}", refused.expect_err("the file is wrong"));
    ensure!(message.contains("colour"), "{message}");
    signal(cluster.members[primary].daemon_pid()?, Signal::SIGHUP)?;
    let log = cluster.members[primary].log();
    wait_until("the problem in the log", WAIT_TIMEOUT, || {
        let text = std::fs::read_to_string(&log).map_err(|error| error.to_string())?;
        if text.contains("invalid configuration; keeping the current one") {
            Ok(())
        } else {
            Err("not there".to_owned())
        }
    })?;
    wait_site(cluster, primary, "west")?;
    let wait_reported = |is_wanted: bool| {
        wait_until("the check daemon-config", WAIT_TIMEOUT, || {
            match cluster.ctl(&["status"]) {
                Ok(text) if text.contains("daemon-config") == is_wanted => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
    };
    wait_reported(true)?;
    cluster.edit_config(primary, "colour = [1]\n", "")?;
    wait_reported(false)?;

    ensure!(
        cluster.members[primary].daemon_pid()? == pid,
        "the daemon was restarted"
    );
    ensure!(epoch()? == timeline, "there was a failover");
    let user = cluster.login().user;
    let query = [
        "query",
        "-U",
        &user,
        "-c",
        "SELECT host(inet_server_addr())",
    ];
    let answer = cluster.ctl(&query)?;
    ensure!(answer.contains(&address), "{answer}");
    ensure!(ask("SELECT pg_backend_pid()::text")? == backend);
    let history = writers.stop();
    let missing = cluster.missing(primary, &history)?;
    ensure!(missing.is_empty(), "{missing:?}");
    ensure!(history.changes_of_primary() == 0);
    drop(session);
    cluster.edit_config(primary, more, parameters)?;
    cluster.ctl(&["reload", &name, "--yes"])?;
    cluster.expect_error("SIGHUP: invalid configuration");
    Ok(())
}
step!(reload_rereads_config_without_interrupting_clients);

/// Reloads the daemon, and suspends the new process as soon as it has logged `message`.
fn suspend_reload_at(member: &Member, message: &str) -> Result<()> {
    let (pid, started) = (member.daemon_pid()?, Instant::now());
    let count = || {
        anyhow::Ok(
            std::fs::read_to_string(member.log())?
                .matches(message)
                .count(),
        )
    };
    let before = count()?;
    signal(pid, Signal::SIGHUP)?;
    // The phases of a start are shorter than the interval of `wait_until`.
    while count()? == before {
        ensure!(started.elapsed() < WAIT_TIMEOUT, "{message} was not logged");
        std::thread::sleep(Duration::from_micros(200));
    }
    signal(pid, Signal::SIGSTOP)
}

fn wait_pending_hangup(member: &Member) -> Result<()> {
    let path = format!("/proc/{}/status", member.daemon_pid()?);
    wait_until("a pending SIGHUP", WAIT_TIMEOUT, || {
        let status = std::fs::read_to_string(&path).map_err(|error| error.to_string())?;
        let mask = status.lines().find_map(|it| it.strip_prefix("ShdPnd:\t"));
        let mask = mask.and_then(|mask| u64::from_str_radix(mask, 16).ok());
        let is_pending = mask.is_some_and(|mask| mask & 1 == 1);
        is_pending.then_some(()).ok_or_else(|| "none".to_owned())
    })
}

/// Changes the file and reloads, while an earlier reload is in the phase that logs `message`.
fn reload_during_another(name: &str, message: &str) -> Result<()> {
    // The empty table causes a warning early in each start.
    let cluster = ClusterBuilder::new(name)
        .members(1, 0)
        .config("[backup]\n")
        .start()?;
    cluster.wait_primary(WAIT_TIMEOUT)?;
    let member = &cluster.members[0];
    let pid = member.daemon_pid()?;
    let loaded = || std::fs::read_to_string(member.state_dir().join("loaded-config.json"));
    suspend_reload_at(member, message)?;
    let tags = "[tags.custom]\nsite = \"east\"\n\n[[members]]";
    cluster.edit_config(0, "[[members]]", tags)?;
    let (is_reloaded, output) = std::thread::scope(|scope| {
        let reload = scope.spawn(|| member.run_daemon(&["--reload", &pid.to_string()]));
        let sent = wait_pending_hangup(member);
        signal(pid, Signal::SIGCONT)?;
        sent.and(reload.join().expect("no panic"))
    })?;
    ensure!(is_reloaded, "{output}");
    let confirmed = loaded()?;
    wait_site(&cluster, 0, "east")?;
    ensure!(loaded()? == confirmed, "it was confirmed too early");
    cluster.finish()
}

#[test]
fn a_reload_is_applied_if_the_daemon_has_just_read_its_files() -> Result<()> {
    reload_during_another("reload-early", "configuration problem")
}

#[test]
fn a_reload_is_applied_if_the_daemon_is_joining_the_raft_group() -> Result<()> {
    reload_during_another("reload-joining", "opening the Raft store")
}

#[test]
fn reload_applies_a_secret_that_only_root_can_reach_or_fails() -> Result<()> {
    let mut cluster = ClusterBuilder::new("reload-secret").members(1, 0).make()?;
    let folder = cluster.folder.join("secrets");
    std::fs::DirBuilder::new().mode(0o700).create(&folder)?;
    let (token, password) = (folder.join("token"), folder.join("password"));
    let (old, new) = ("the-old-secret-0123456789", "the-new-secret-0123456789");
    cluster.edit_config(0, "superuser_password =", "# superuser_password =")?;
    for (table, key, file) in [
        ("[security]\n", "alternate_admin_token_file", &token),
        ("[postgres]\n", "superuser_password_file", &password),
    ] {
        write_private(file, if *file == token { old } else { PASSWORD })?;
        cluster.edit_config(0, table, &format!("{table}{key} = {file:?}\n"))?;
    }
    cluster.start_all()?;
    cluster.wait_primary(WAIT_TIMEOUT)?;
    let is_accepted = |token: &str| -> Result<bool> {
        let mut command = cluster.ctl_command(&["token", "list"])?;
        Ok(command
            .env("CLUSTERCTL_TOKEN", token)
            .output()?
            .status
            .success())
    };
    ensure!(is_accepted(old)?);
    std::fs::write(&token, new)?;
    cluster.ctl(&["reload"])?;
    ensure!(is_accepted(new)? && !is_accepted(old)?);

    std::fs::write(&password, new)?;
    let message = format!("{:#}", cluster.ctl(&["reload"]).expect_err("not applied"));
    ensure!(message.contains("postgres.superuser_password"), "{message}");
    cluster.finish()
}

#[test]
fn reload_reaches_a_witness_and_outlasts_its_own_token() -> Result<()> {
    let cluster = ClusterBuilder::new("reload-token").members(2, 1).start()?;
    cluster.wait_replicating(WAIT_TIMEOUT)?;
    let (old, new) = ("the-old-secret-0123456789", "the-new-secret-0123456789");
    let run = |token: &str, arguments: &[&str]| -> Result<String> {
        let mut command = cluster.ctl_command(arguments)?;
        command.env("CLUSTERCTL_TOKEN", token);
        Host::run(command)
    };
    for member in 0..3 {
        let lines = format!("[security]\nalternate_admin_token = \"{old}\"\n");
        cluster.edit_config(member, "[security]\n", &lines)?;
    }
    run(TOKEN, &["reload"])?;
    for member in 0..3 {
        cluster.edit_config(member, old, new)?;
    }
    let [first, second, witness] = [0, 1, 2].map(|index| cluster.members[index].name.as_str());
    run(TOKEN, &["reload", witness])?;
    run(new, &["reload", witness])?;
    ensure!(run(old, &["reload", witness]).is_err());
    run(old, &["reload", first, second])?;
    let message = format!("{:#}", run(old, &["reload"]).expect_err("the old token"));
    ensure!(message.contains("systemctl reload clusterd"), "{message}");
    cluster.finish()
}

/// A certificate authority, operated with openssl.
struct Authority<'a> {
    folder: &'a Path,
    name: &'a str,
}

impl Authority<'_> {
    fn openssl(&self, arguments: &[&str]) -> Result<()> {
        let mut openssl = Command::new("openssl");
        openssl.current_dir(self.folder).args(arguments);
        Host::run(openssl).map(drop)
    }

    fn new<'a>(folder: &'a Path, name: &'a str) -> Result<Authority<'a>> {
        let authority = Authority { folder, name };
        let (key, certificate) = (format!("{name}.key"), format!("{name}.crt"));
        let subject = format!("/CN={name}");
        let new = [
            "req",
            "-x509",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:P-256",
        ];
        let with = ["-nodes", "-days", "30", "-subj", &subject, "-keyout", &key];
        authority.openssl(&[&new[..], &with, &["-out", &certificate]].concat())?;
        Ok(authority)
    }

    /// Issues a key and a certificate for every member, under fixed file names.
    fn sign(&self, cluster: &Cluster) -> Result<()> {
        for member in &cluster.members {
            let (name, address) = (&member.name, &member.host.address);
            let (key, csr) = (format!("{name}.key"), format!("{name}.csr"));
            let (subject, certificate) = (format!("/CN={name}"), format!("{name}.crt"));
            let new = [
                "req",
                "-newkey",
                "ec",
                "-pkeyopt",
                "ec_paramgen_curve:P-256",
                "-nodes",
            ];
            let with = ["-subj", &subject, "-keyout", &key, "-out", &csr];
            self.openssl(&[&new[..], &with].concat())?;
            let names = self.folder.join("names");
            std::fs::write(&names, format!("subjectAltName=IP:{address}"))?;
            let (own, own_key) = (format!("{}.crt", self.name), format!("{}.key", self.name));
            let sign = [
                "x509", "-req", "-days", "30", "-in", &csr, "-CA", &own, "-CAkey", &own_key,
            ];
            let with = ["-CAcreateserial", "-extfile", "names", "-out", &certificate];
            self.openssl(&[&sign[..], &with].concat())?;
            let key = self.folder.join(&key);
            write_private(&key, &std::fs::read_to_string(&key)?)?;
        }
        Ok(())
    }
}

/// TLS between members and to clients, with the CA replaced under load.
#[test]
fn certificates_and_their_authority_are_renewed_by_reloads_under_writes() -> Result<()> {
    let mut cluster = ClusterBuilder::new("renewed").make()?;
    let folder = cluster.folder.join("tls");
    std::fs::create_dir(&folder)?;
    let old = Authority::new(&folder, "old")?;
    let new = Authority::new(&folder, "new")?;
    let trusted = folder.join("ca.crt");
    let trust = |names: &[&str]| -> Result<()> {
        let read = |name: &&str| std::fs::read_to_string(folder.join(format!("{name}.crt")));
        let all: Vec<String> = names.iter().map(read).collect::<Result<_, _>>()?;
        Ok(std::fs::write(&trusted, all.concat())?)
    };
    trust(&["old"])?;
    old.sign(&cluster)?;
    for member in 0..cluster.members.len() {
        let (here, name) = (folder.display(), &cluster.members[member].name);
        let lines = format!(
            "[security]\ntls_cert = \"{here}/{name}.crt\"\ntls_key = \"{here}/{name}.key\"\n\
             tls_ca = \"{here}/ca.crt\"\nclient_auth = false\n"
        );
        cluster.edit_config(member, "[security]\n", &lines)?;
    }
    cluster.start_all()?;
    let authority = trusted.display().to_string();
    let ctl = |cluster: &Cluster, words: &[&str]| {
        cluster.ctl(&[&["--tls-ca", authority.as_str()], words].concat())
    };
    wait_until("a healthy cluster", 2 * WAIT_TIMEOUT, || {
        let waited = ctl(
            &cluster,
            &["wait", "--healthy", "--streaming", "--timeout", "5s"],
        );
        waited.map(drop).map_err(|error| format!("{error:#}"))
    })?;
    // Which members an HTTPS client sees as signed by this CA.
    let is_signed_by = |name: &str| -> Result<Vec<bool>> {
        let asked = cluster.members.iter().map(|member| {
            let mut curl = cluster.clients.command(Path::new("curl"));
            let authority = folder.join(format!("{name}.crt"));
            curl.args(["--silent", "--fail", "--max-time", "5", "--cacert"]);
            curl.arg(authority)
                .arg(format!("https://{}/health", member.http()));
            Ok(Host::run(curl).is_ok())
        });
        asked.collect()
    };
    ensure!(is_signed_by("old")? == [true; 3]);
    ensure!(is_signed_by("new")? == [false; 3]);
    let primary = |cluster: &Cluster| ctl(cluster, &["dsn", "--role", "primary"]);
    let first = primary(&cluster)?;
    let index = cluster
        .members
        .iter()
        .position(|it| first.contains(&it.host.address));
    cluster.sql(index.context("the primary")?, writer::TABLE)?;
    let writers = cluster.writers(&cluster.writer_options(2));
    let begun = std::time::Instant::now();
    // Each step that is taken too early is refused, and the working files stay in use.
    let old_authority = folder.join("old.crt").display().to_string();
    let name = cluster.members[0].name.as_str();
    new.sign(&cluster)?;
    wait_until(
        "the bad renewal in the status",
        WAIT_TIMEOUT,
        || match ctl(&cluster, &["status"]) {
            Ok(text) if text.contains("CN=new") => Ok(()),
            other => Err(format!("{other:?}")),
        },
    )?;
    for (authorities, expected) in [
        (&["old"][..], "is not trusted"),
        (&["new"], "which issued the certificate of"),
        (&["old", "new"], "does not trust this certificate's CA"),
    ] {
        trust(authorities)?;
        let refused = cluster.ctl(&["--tls-ca", &old_authority, "reload", name, "--yes"]);
        let message = format!("{:#}", refused.expect_err(expected));
        ensure!(message.contains(expected), "{message}");
    }
    ensure!(is_signed_by("old")? == [true; 3]);
    old.sign(&cluster)?;
    trust(&["old", "new"])?;
    ctl(&cluster, &["reload", "--yes"])?;
    new.sign(&cluster)?;
    ctl(&cluster, &["reload", "--yes"])?;
    trust(&["new"])?;
    ctl(&cluster, &["reload", "--yes"])?;
    println!("three reloads of three members: {:.1?}", begun.elapsed());
    ensure!(is_signed_by("new")? == [true; 3]);
    ensure!(is_signed_by("old")? == [false; 3]);
    let refused = cluster.ctl(&["--tls-ca", &old_authority, "status"]);
    let message = format!("{:#}", refused.expect_err("the old CA"));
    ensure!(message.contains("Pass the CA"), "{message}");
    let log = std::fs::read_to_string(cluster.members[0].log())?;
    ensure!(
        log.contains("refused the certificate in security.tls_cert"),
        "{log}"
    );

    // A bound certificate has its role over HTTP, although none is required there.
    ctl(&cluster, &["access", "bind", name, "--role", "operator"])?;
    wait_until("the certificate's role", WAIT_TIMEOUT, || {
        let mut curl = cluster.clients.command(Path::new("curl"));
        curl.args(["--silent", "-X", "PATCH", "--cacert", &authority]);
        curl.arg("--cert").arg(folder.join(format!("{name}.crt")));
        curl.arg("--key").arg(folder.join(format!("{name}.key")));
        curl.arg(format!("https://{}/config", cluster.members[0].http()));
        match Host::run(curl) {
            Ok(text) if text.contains("has the role operator") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    ensure!(primary(&cluster)? == first, "there was a failover");
    let history = writers.stop();
    ensure!(history.changes_of_primary() == 0);
    let rows = history.rows.len();
    ensure!(rows > 100, "only {rows} rows were written meanwhile");

    // A restart has no working files to keep, so the other members name the certificate.
    let standby = (index.context("the primary")? + 1) % 3;
    old.sign(&cluster)?;
    cluster.members[standby].terminate_daemon()?;
    cluster.members[standby].start()?;
    let expected = format!(
        "refuses security.tls_cert of {}",
        cluster.members[standby].host.address
    );
    wait_until(&expected, WAIT_TIMEOUT, || {
        match ctl(&cluster, &["status", "-o", "json"]) {
            Ok(text) if text.contains(&expected) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })?;
    let log = std::fs::read_to_string(cluster.members[standby].log())?;
    ensure!(log.contains("certificate does not verify"), "{log}");
    new.sign(&cluster)?;
    signal(cluster.members[standby].daemon_pid()?, Signal::SIGHUP)?;
    ctl(&cluster, &["wait", "--streaming", "--timeout", "60s"])?;
    cluster.trust(trusted)?;
    cluster.finish()
}
