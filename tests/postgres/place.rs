//! A test server with its own directory, guard and port.

use std::future::Future;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use cluster_core::base::postgres::{Primary, Standby};
use cluster_core::{Epoch, Incarnation, Lsn, MemberName, PostgresStatus, TimelineId};
use cluster_postgres::{
    ConfigInputs, MemberAddress, Postgres, PostgresOptions, Promotion, Role, Secret, StopMode,
    Upstream,
};
use cluster_tests::programs;
use clusterd::fencing::guard_client::Guard;
use clusterd::fencing::supervisor::GuardSupervisor;
use clusterd_guard::clock::boottime_ns;
use clusterd_guard::protocol::{Answer, Arm, FirstDeadline, Request};
use tempfile::TempDir;

/// Long enough for a loaded machine, short enough for a test to end.
pub const LIMIT: Duration = Duration::from_secs(60);

/// The timeout of a request to the guard.
pub const GUARD_LIMIT: Duration = Duration::from_secs(10);

/// The password of all test roles, distinctive so that logs can be searched for it.
pub const CANARY: &str = "canary:pass\\word";

/// Runs a test against every installed major version, and names the one that fails.
pub fn on_every_major<F, R>(test: F)
where
    F: Fn(PathBuf) -> R,
    R: Future<Output = Result<()>>,
{
    let found = bins().expect("PostgreSQL is installed");
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime can be built");
    for bin in found {
        let limit = Duration::from_secs(300);
        match runtime.block_on(async { tokio::time::timeout(limit, test(bin.clone())).await }) {
            Ok(Ok(())) => {}
            Ok(Err(error)) => panic!("with {}: {error:?}", bin.display()),
            Err(_) => panic!("with {}: not done after {limit:?}", bin.display()),
        }
    }
}

fn bins() -> Result<Vec<PathBuf>> {
    if let Ok(list) = std::env::var("MATRIARCH_PG_BINS") {
        return Ok(std::env::split_paths(&list).collect());
    }
    Ok(vec![programs::postgres_bin(None)?])
}

/// One member's PostgreSQL server.
pub struct Server {
    pub name: String,
    pub postgres: Postgres,
    pub port: u16,
    pub supervisor: Arc<GuardSupervisor>,
    client: Guard,
    guard: GuardProcess,
    dir: TempDir,
}

/// Kills the guard on drop, also if a test fails before its `Server` is constructed.
struct GuardProcess(Child);

impl Drop for GuardProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The guard's death stops PostgreSQL (parent-death signal). Wait, so that no process
        // outlives the test.
        let pid_file = self.data_dir().join("postmaster.pid");
        let _ = self.guard.0.kill();
        let _ = self.guard.0.wait();
        let begin = Instant::now();
        while let Some(pid) = read_pid(&pid_file)
            && Path::new(&format!("/proc/{pid}")).exists()
            && begin.elapsed() < LIMIT
        {
            std::thread::sleep(Duration::from_millis(10));
        }
        if std::thread::panicking() {
            let log =
                std::fs::read_to_string(self.postgres.log().output_file()).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("--- log of {}", self.name);
            eprintln!("{}", lines[lines.len().saturating_sub(30)..].join("\n"));
        }
    }
}

/// Returns a free port below the kernel's ephemeral range, so that no outgoing connection can take
/// it.
fn free_port() -> Result<u16> {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    // cargo-nextest gives each running test process a distinct slot.
    let slot = std::env::var("NEXTEST_TEST_GLOBAL_SLOT")
        .map_or(Ok(std::process::id()), |slot| slot.parse())?;
    let first = 12_000 + u16::try_from(slot % 40)? * 500;
    for _ in 0..500 {
        let port = first + NEXT.fetch_add(1, Ordering::Relaxed) % 500;
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return Ok(port);
        }
    }
    bail!("no free port from {first} on")
}

fn read_pid(path: &Path) -> Option<i32> {
    std::fs::read_to_string(path)
        .ok()?
        .lines()
        .next()?
        .parse()
        .ok()
}

/// Returns the OS user that servers run as.
pub fn os_user() -> String {
    if nix::unistd::geteuid().is_root() {
        return "postgres".to_owned();
    }
    nix::unistd::User::from_uid(nix::unistd::geteuid())
        .ok()
        .flatten()
        .expect("the current user has a name")
        .name
}

/// Changes the owner of a path to the user that servers run as.
pub fn chown_to_server_user(path: &Path) -> Result<()> {
    let user =
        nix::unistd::User::from_name(&os_user())?.context("the server's OS user does not exist")?;
    Ok(nix::unistd::chown(path, Some(user.uid), Some(user.gid))?)
}

impl Server {
    /// Creates a server without a data directory.
    pub async fn new(bin: &Path, name: &str) -> Result<Server> {
        Server::with(bin, name, |_| {}).await
    }

    /// Like [`Server::new`], with modified options.
    pub async fn with(
        bin: &Path,
        name: &str,
        change: impl FnOnce(&mut PostgresOptions),
    ) -> Result<Server> {
        let dir = tempfile::Builder::new()
            .prefix("mfacade-")
            .tempdir_in(cluster_tests::reaper::scratch())?;
        chown_to_server_user(dir.path())?;
        let port = free_port()?;
        let role = |name: &str| Role {
            name: name.to_owned(),
            password: Secret::new(CANARY),
        };
        let mut options = PostgresOptions::new(
            name.parse()?,
            bin.to_owned(),
            dir.path().join("data"),
            dir.path().join("state"),
            role("replicator"),
            role("rewinder"),
        );
        options.os_user = os_user();
        options.superuser_password = Some(Secret::new(CANARY));
        options.port = port;
        options.listen_addresses = vec!["127.0.0.1".to_owned()];
        options.hba_lines = vec![
            "local all all trust".to_owned(),
            "host all app 127.0.0.1/32 trust".to_owned(),
        ];
        options
            .parameters
            .insert("shared_buffers".into(), "16MB".into());
        options
            .parameters
            .insert("log_statement".into(), "all".into());
        options
            .parameters
            .insert("log_connections".into(), "on".into());
        change(&mut options);
        let socket = dir.path().join("guard.socket");
        let guard = GuardProcess(
            Command::new(programs::binary_path("clusterd-guard")?)
                .arg("--socket")
                .arg(&socket)
                .arg("--data-dir")
                .arg(&options.data_dir)
                .args(["--user", &options.os_user, "--cgroup", "none"])
                .stderr(std::fs::File::create(dir.path().join("guard.log"))?)
                .stdout(Stdio::null())
                .stdin(Stdio::null())
                .spawn()?,
        );
        let client = Guard::connect(socket.clone(), GUARD_LIMIT);
        let supervisor = Arc::new(GuardSupervisor::new(client.clone()));
        let begin = Instant::now();
        while client.call(Request::Status).await.is_err() {
            if begin.elapsed() > LIMIT {
                let log = std::fs::read_to_string(dir.path().join("guard.log"))?;
                bail!("the guard does not answer: {log}");
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let postgres = Postgres::open(options, supervisor.clone()).await?;
        Ok(Server {
            name: name.to_owned(),
            postgres,
            port,
            supervisor,
            client,
            guard,
            dir,
        })
    }

    pub fn data_dir(&self) -> PathBuf {
        self.postgres.options().data_dir.clone()
    }

    pub fn state_dir(&self) -> PathBuf {
        self.postgres.options().state_dir.clone()
    }

    /// Creates a directory that servers can write to.
    pub fn make_directory(&self, path: &Path) -> Result<()> {
        std::fs::create_dir(path)?;
        self.make_ours(path)
    }

    /// Makes a directory accessible only to the user that servers run as.
    pub fn make_ours(&self, path: &Path) -> Result<()> {
        use std::os::unix::fs::PermissionsExt;
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o700))?;
        chown_to_server_user(path)
    }

    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the default test configuration: members on loopback, client gate closed.
    pub fn inputs(&self) -> ConfigInputs {
        let member = |name: &str| MemberAddress {
            member: name.parse().expect("a valid name"),
            addresses: vec!["127.0.0.1".parse().expect("an address")],
            host_name: None,
        };
        ConfigInputs {
            sync_names: String::new(),
            members: vec![member("a"), member("b")],
            ..ConfigInputs::default()
        }
    }

    /// Returns this server as the upstream of `of`.
    pub fn upstream(&self, of: &Server, epoch: u64) -> Upstream {
        Upstream {
            member: self.name.parse().expect("a valid name"),
            is_forward: false,
            only_named: false,
            host: "127.0.0.1".to_owned(),
            port: self.port,
            epoch: Epoch(epoch),
            incarnation: Incarnation(1),
            slot: Some(MemberName::slot_name(
                &of.name.parse().expect("a valid name"),
            )),
        }
    }

    /// Arms the guard with a lease that outlasts the test.
    pub async fn arm(&self, epoch: u64) -> Result<()> {
        let Answer::Status(status) = self.client.call(Request::Status).await? else {
            bail!("no status");
        };
        let set_id = status.set.context("no server is running")?.set_id;
        let until = boottime_ns() + 600_000_000_000;
        let request = Arm {
            set_id,
            epoch,
            valid_until_ns: until,
            kill_at_ns: until,
        };
        self.client.call(Request::Arm(request)).await?;
        Ok(())
    }

    /// Starts a cleanly stopped primary without recovery.
    pub async fn start_primary(&self, inputs: &ConfigInputs, epoch: u64) -> Result<()> {
        let control = self.postgres.control().read().await?;
        let timeline = control.checkpoint_timeline;
        let end = self
            .postgres
            .end_of_wal_on_disk(control.checkpoint, timeline)
            .await?;
        let until = boottime_ns() + 600_000_000_000;
        let lease = || FirstDeadline {
            epoch,
            valid_until_ns: until,
            kill_at_ns: until,
        };
        Ok(self
            .postgres
            .start_primary(inputs, (timeline, end), lease)
            .await?)
    }

    /// Arms and promotes.
    pub async fn promote(&self, epoch: u64, timeline: u32) -> Result<Promotion> {
        self.arm(epoch).await?;
        self.promote_armed(epoch, timeline, LIMIT).await
    }

    /// Promotes the server. The guard must already be armed.
    pub async fn promote_armed(
        &self,
        epoch: u64,
        timeline: u32,
        limit: Duration,
    ) -> Result<Promotion> {
        let (epoch, timeline) = (Epoch(epoch), TimelineId(timeline));
        let promotion = self.postgres.promote(epoch, timeline, None, limit).await?;
        self.postgres.end_standby_sessions().await?;
        Ok(promotion)
    }

    /// Runs initdb, starts the server, promotes it onto timeline 2 and creates the roles.
    pub async fn bootstrap(&self) -> Result<Promotion> {
        self.postgres.initdb().await?;
        self.start().await?;
        self.wait_end_of_wal().await?;
        let promotion = self.promote(1, 2).await?;
        self.postgres.roles().create().await?;
        Ok(promotion)
    }

    /// Starts as a sealed standby and waits until it answers.
    pub async fn start(&self) -> Result<()> {
        self.postgres.start_standby(&self.inputs()).await?;
        Ok(self.postgres.wait_until_responding(LIMIT).await?)
    }

    /// Clones `primary` with a base backup and starts as its streaming standby.
    pub async fn follow_by_clone(&self, primary: &Server, epoch: u64) -> Result<()> {
        primary
            .postgres
            .apply_config(&ConfigInputs {
                gate: primary.postgres.config().inputs().gate,
                ..primary.inputs()
            })
            .await?;
        let upstream = primary.upstream(self, epoch);
        let wanted = cluster_postgres::WantedSlot {
            is_for_primary: false,
            name: upstream.slot.clone().expect("tests use slots"),
            reached: None,
        };
        primary.postgres.slots().apply(&[wanted]).await?;
        let (progress, _) = tokio::sync::watch::channel(Default::default());
        let of = cluster_postgres::ExpectedSource {
            database: primary.postgres.control().read().await?.system_identifier,
            timeline: primary.primary().await?.timeline,
        };
        self.postgres
            .clone_from(&upstream, Some(of), progress)
            .await?;
        let inputs = ConfigInputs {
            upstream: Some(upstream),
            ..self.inputs()
        };
        self.postgres.start_standby(&inputs).await?;
        self.postgres.wait_until_responding(LIMIT).await?;
        // The clone can contain all of the primary's WAL, so replay does not imply streaming.
        let prefix = format!("{}~", self.name);
        let streams = |status: &PostgresStatus| match status {
            PostgresStatus::Primary(primary) => primary
                .senders
                .iter()
                .any(|it| it.application_name.starts_with(&prefix) && it.state == "streaming")
                .then_some(()),
            _ => None,
        };
        primary.wait_status("a walsender", streams).await?;
        self.wait_replayed(primary.flushed().await?).await
    }

    /// Polls the status until `wanted` returns a value.
    pub async fn wait_status<T>(
        &self,
        what: &str,
        wanted: impl Fn(&PostgresStatus) -> Option<T>,
    ) -> Result<T> {
        let begin = Instant::now();
        loop {
            let status = self.postgres.observe().await;
            if let Some(value) = wanted(&status) {
                return Ok(value);
            }
            if begin.elapsed() > LIMIT {
                bail!("{}: waited for {what}; last seen: {status:?}", self.name);
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    pub async fn wait_end_of_wal(&self) -> Result<Standby> {
        self.wait_status("the end of WAL", |status| match status {
            PostgresStatus::Standby(standby) if standby.at_end_of_wal => Some(standby.clone()),
            _ => None,
        })
        .await
    }

    pub async fn wait_replayed(&self, lsn: Lsn) -> Result<()> {
        self.wait_status("replay", |status| match status {
            PostgresStatus::Standby(standby) if standby.replayed >= lsn => Some(()),
            _ => None,
        })
        .await
    }

    pub async fn primary(&self) -> Result<Primary> {
        self.wait_status("a primary", |status| match status {
            PostgresStatus::Primary(primary) => Some(primary.clone()),
            _ => None,
        })
        .await
    }

    pub async fn standby(&self) -> Result<Standby> {
        self.wait_status("a standby", |status| match status {
            PostgresStatus::Standby(standby) => Some(standby.clone()),
            _ => None,
        })
        .await
    }

    pub async fn flushed(&self) -> Result<Lsn> {
        Ok(self.primary().await?.flushed)
    }

    /// Opens a superuser session separate from the daemon's.
    pub async fn client(&self) -> Result<tokio_postgres::Client> {
        let mut config = tokio_postgres::Config::new();
        config
            .host_path(&self.postgres.options().socket_dir)
            .port(self.port)
            .user("postgres")
            .dbname("postgres")
            .application_name("test");
        let (client, connection) = config.connect(tokio_postgres::NoTls).await?;
        tokio::spawn(connection);
        Ok(client)
    }

    pub async fn run(&self, sql: &str) -> Result<()> {
        Ok(self.client().await?.batch_execute(sql).await?)
    }

    /// Runs a query that returns one integer.
    pub async fn number(&self, sql: &str) -> Result<i64> {
        Ok(self.client().await?.query_one(sql, &[]).await?.get(0))
    }

    /// Runs a query that returns one string.
    pub async fn text(&self, sql: &str) -> Result<String> {
        Ok(self.client().await?.query_one(sql, &[]).await?.get(0))
    }

    /// Kills all processes of this server, simulating a crash.
    pub async fn crash(&self) -> Result<()> {
        Ok(self.postgres.kill("the test wants a crash").await?)
    }

    pub async fn stop(&self) -> Result<()> {
        Ok(self.postgres.stop(StopMode::Fast, LIMIT).await?)
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.postgres.log().output_file()).unwrap_or_default()
    }
}
