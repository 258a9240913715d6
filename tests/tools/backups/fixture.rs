//! One member with data, and a repository for each tool.

use std::fs;
use std::io::Read as _;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use cluster_tests::cluster::host::Host;
use cluster_tests::cluster::member::chown_to_postgres;
use cluster_tests::cluster::write_private;
use cluster_tests::{Cluster, ClusterBuilder, Member, WAIT_TIMEOUT};

use super::seaweedfs::{ACCESS_KEY, REGION, SECRET_KEY, SeaweedFs};
use super::{Arguments, Operation, Store, Tool};

/// The largest schema, in megabytes. Larger sizes are copies of it, which write no WAL.
const TENANT_SIZE: u64 = 256;
const ORDERS_PER_MEGABYTE: u64 = 1700;

/// Only the benchmark may change relation files or recycle WAL.
const PARAMETERS: &str = "[postgres.parameters]
autovacuum = \"off\"
archive_timeout = \"1d\"
checkpoint_timeout = \"1d\"
max_wal_size = \"4GB\"
";

pub struct Fixture {
    pub cluster: Cluster,
    /// The approximate size of the data, in megabytes.
    pub size: u64,
    pub tenants: Vec<String>,
    /// The number of rows in each table.
    pub orders: u64,
    /// Where the current repositories are.
    pub store: Store,
    /// Numbers the repositories, because the daemon refuses one that was emptied.
    generation: u32,
    /// The lines of `[backup]` that name the current repository.
    location_config: String,
    server: Option<SeaweedFs>,
}

impl Fixture {
    /// Starts the servers and generates the data.
    pub fn start(arguments: &Arguments, size: u64) -> Result<Self> {
        let began = Instant::now();
        let builder = ClusterBuilder::new("bench-backup").members(1, 0);
        let cluster = builder.repository().mode("async").make()?;
        let volume = rustix::fs::statvfs(&cluster.folder)?;
        let free = (volume.f_bavail * volume.f_frsize) >> 20;
        let needed = needed_megabytes(arguments, size);
        ensure!(
            free > needed,
            "{} has {free} MB free, but {needed} MB are needed (set MATRIARCH_SCRATCH to use another volume)",
            cluster.folder.display()
        );
        let start_server = || SeaweedFs::start(&cluster, Duration::from_millis(arguments.latency));
        let tenants = size.div_ceil(TENANT_SIZE);
        let mut fixture = Self {
            server: arguments
                .store
                .contains(&Store::S3)
                .then(start_server)
                .transpose()?,
            location_config: format!("repository = \"{}\"", cluster.repository().display()),
            cluster,
            size,
            tenants: (0..tenants)
                .map(|number| format!("tenant{number}"))
                .collect(),
            orders: size / tenants * ORDERS_PER_MEGABYTE,
            store: Store::Directory,
            generation: 0,
        };
        fixture.start_member(arguments)?;
        fixture.fill()?;
        fixture.add_files(arguments.files)?;
        println!(
            "{} MB in {tenants} schemas and {} added files, generated in {:.0?}",
            tree_bytes(&fixture.member().data_dir().join("base")) >> 20,
            arguments.files,
            began.elapsed()
        );
        Ok(fixture)
    }

    fn start_member(&mut self, arguments: &Arguments) -> Result<()> {
        empty_directory(&self.scratch())?;
        let credentials = format!(
            "aws_endpoint = \"https://{}\"\naws_region = \"{REGION}\"\n\
             aws_access_key_id = \"{ACCESS_KEY}\"\naws_secret_access_key = \"{SECRET_KEY}\"\n",
            self.cluster.clients.address
        );
        write_private(&self.credentials(), &credentials)?;
        chown_to_postgres(&self.credentials())?;
        let variables = self
            .environment()
            .map(|(name, path)| format!("{name}={}", path.display()));
        let cluster = &mut self.cluster;
        cluster.members[0].wrapper = ["env".to_owned()].into_iter().chain(variables).collect();
        let config = format!(
            "wal_segment_size = \"{}MB\"\n{PARAMETERS}",
            arguments.segment
        );
        cluster.edit_config(0, "[postgres.parameters]\n", &config)?;
        if arguments.jobs > 0 {
            cluster.edit_config(
                0,
                "[backup]\n",
                &format!("[backup]\njobs = {}\n", arguments.jobs),
            )?;
        }
        cluster.start_all()?;
        cluster.wait_replicating(WAIT_TIMEOUT).map(drop)
    }

    fn fill(&self) -> Result<()> {
        let script = self.cluster.folder.join("data.sql");
        fs::write(&script, include_str!("data.sql"))?;
        let mut psql = self.psql(&self.socket());
        psql.arg(format!("--set=orders={}", self.orders))
            .arg("--file")
            .arg(script);
        Host::run(psql)?;
        self.tenants[1..]
            .iter()
            .try_for_each(|tenant| self.copy_first_tenant(tenant))
    }

    /// Replaces the files of empty relations, of which the server has cached no page yet.
    fn copy_first_tenant(&self, tenant: &str) -> Result<()> {
        let pairs = self.sql(&format!(
            "CREATE SCHEMA {tenant}; \
             CREATE TABLE {tenant}.orders (LIKE tenant0.orders INCLUDING ALL) WITH (fillfactor = 90); \
             CREATE TABLE {tenant}.events (LIKE tenant0.events INCLUDING ALL); CHECKPOINT; \
             SELECT pg_relation_filepath(oid), pg_relation_filepath('{tenant}.' || relname) \
             FROM pg_class WHERE relnamespace = 'tenant0'::regnamespace"
        ))?;
        for pair in pairs.lines() {
            let mut copy = self.command(Path::new("cp"));
            copy.current_dir(self.member().data_dir())
                .args(pair.split('|'));
            Host::run(copy)?;
        }
        Ok(())
    }

    /// Neither tool reads the catalog, so the files need no relations. Every fourth has one page.
    fn add_files(&self, count: u32) -> Result<()> {
        let table = self.sql("CHECKPOINT; SELECT pg_relation_filepath('tenant0.orders')")?;
        let table = self.member().data_dir().join(table);
        let (owner, mut page) = (table.metadata()?, [0; 8192]);
        fs::File::open(&table)?.read_exact(&mut page)?;
        for number in 0..count {
            let path = table.with_file_name((10_000_000 + number).to_string());
            fs::write(&path, if number % 4 == 0 { &page[..] } else { &[] })?;
            chown(&path, Some(owner.uid()), Some(owner.gid()))?;
        }
        Ok(())
    }

    /// Replaces both repositories by empty ones, and restarts the daemon.
    pub fn renew_repositories(&mut self, store: Store) -> Result<()> {
        const TOOLS: [Tool; 2] = [Tool::Matriarch, Tool::PgBackRest];
        self.cluster.wait_archived()?;
        let old_buckets = self.s3().map(|_| TOOLS.map(|tool| self.bucket(tool)));
        (self.store, self.generation) = (store, self.generation + 1);
        if let Some(server) = self.s3() {
            for tool in TOOLS {
                server.create_bucket(&self.bucket(tool))?;
            }
        }
        let mut config = format!("repository = \"{}\"", self.location());
        if store == Store::S3 {
            config += &format!("\ncredentials = \"{}\"", self.credentials().display());
        }
        self.cluster
            .edit_config(0, &self.location_config, &config)?;
        self.location_config = config;
        self.cluster.members[0].terminate_daemon()?;
        empty_directory(&self.cluster.repository())?;
        empty_directory(&self.scratch())?;
        for tool in TOOLS {
            empty_directory(&self.directory(tool))?;
        }
        self.cluster.start_all()?;
        if let (Some(server), Some(buckets)) = (&self.server, old_buckets) {
            buckets
                .iter()
                .try_for_each(|bucket| server.remove_bucket(bucket))?;
        }
        self.cluster.wait_replicating(WAIT_TIMEOUT)?;
        self.sql("SELECT txid_current()")?;
        self.cluster.wait_archived()
    }

    /// The size of a tool's repository in bytes, and the number of S3 requests for it so far.
    pub fn repository_totals(&self, tool: Tool) -> Result<(u64, u64)> {
        let bucket = self.bucket(tool);
        Ok(match self.s3() {
            Some(server) => (server.size(&bucket)?, server.requests(&bucket)?),
            None => (tree_bytes(&self.directory(tool)), 0),
        })
    }

    /// The S3 server, if the current repositories are on it.
    pub fn s3(&self) -> Option<&SeaweedFs> {
        self.server.as_ref().filter(|_| self.store == Store::S3)
    }

    pub fn bucket(&self, tool: Tool) -> String {
        format!("{tool:?}-{}", self.generation).to_lowercase()
    }

    pub fn directory(&self, tool: Tool) -> PathBuf {
        self.cluster.repository().join(self.bucket(tool))
    }

    /// Matriarch's repository.
    pub fn location(&self) -> String {
        match self.store {
            Store::Directory => self.directory(Tool::Matriarch).display().to_string(),
            Store::S3 => format!("s3://{}/bench", self.bucket(Tool::Matriarch)),
        }
    }

    pub fn credentials(&self) -> PathBuf {
        self.cluster.folder.join("store.toml")
    }

    pub fn ca_file(&self) -> PathBuf {
        self.cluster.folder.join("ca.crt")
    }

    /// The tools' temporary files and spool.
    pub fn scratch(&self) -> PathBuf {
        self.cluster.folder.join("scratch")
    }

    /// The directory for restored data and fetched WAL.
    pub fn copies(&self) -> PathBuf {
        self.cluster.folder.join("copies")
    }

    pub fn socket(&self) -> PathBuf {
        self.member().state_dir().join("socket")
    }

    pub fn member(&self) -> &Member {
        &self.cluster.members[0]
    }

    fn environment(&self) -> [(&'static str, PathBuf); 2] {
        [
            ("SSL_CERT_FILE", self.ca_file()),
            ("TMPDIR", self.scratch()),
        ]
    }

    /// A command on the member's host, as `postgres`.
    pub fn command(&self, program: &Path) -> Command {
        let mut command = self.member().host.command_as_postgres(program);
        command.envs(self.environment()).current_dir("/");
        command
    }

    /// Runs SQL on the member, without a timeout.
    pub fn sql(&self, sql: &str) -> Result<String> {
        self.sql_at(&self.socket(), sql)
    }

    pub fn sql_at(&self, socket: &Path, sql: &str) -> Result<String> {
        let mut psql = self.psql(socket);
        psql.args(["-c", sql]);
        Ok(Host::run(psql)?.trim().to_owned())
    }

    fn psql(&self, socket: &Path) -> Command {
        let mut psql = self.command(&self.member().bin.join("psql"));
        psql.args(["-XqAt", "--set=ON_ERROR_STOP=on", "-d", "postgres", "-h"])
            .arg(socket);
        psql
    }
}

/// The data, the backups at 30 % of it each, a restored copy, and WAL.
fn needed_megabytes(arguments: &Arguments, size: u64) -> u64 {
    // The floor comes first and is then removed. On S3, it has its objects twice.
    let floor = 1 + usize::from(arguments.store.contains(&Store::S3));
    let backups = arguments.tool.len().max(floor) as u64;
    let copies = u64::from(arguments.selects_any(&[Operation::Restore, Operation::Delta]));
    size * (10 + 3 * backups + 10 * copies) / 10 + 2048
}

/// The files of the databases, relative to the data directory.
pub fn data_files(data: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for database in fs::read_dir(data.join("base"))? {
        for file in fs::read_dir(database?.path())? {
            files.push(file?.path().strip_prefix(data)?.to_owned());
        }
    }
    files.sort();
    Ok(files)
}

/// Creates or empties a directory that `postgres` owns.
pub fn empty_directory(path: &Path) -> Result<()> {
    if path.try_exists()? {
        fs::remove_dir_all(path)?;
    }
    fs::create_dir(path)?;
    chown_to_postgres(path)
}

/// The size of the files in a directory tree, which may change meanwhile.
pub fn tree_bytes(folder: &Path) -> u64 {
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => tree_bytes(&entry.path()),
        Ok(metadata) => metadata.len(),
        Err(_) => 0,
    };
    fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .map(size)
        .sum()
}
