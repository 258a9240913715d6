//! Tests the repository against two S3 servers, with least-privilege users and with outages.

mod ahead;
mod careless;
mod cold;
mod conditional;
mod locked;
mod outage;
mod seaweedfs;
mod server;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use cluster_backup::codec::keys;
use cluster_backup::format::names::WalName;
use cluster_backup::restore::{self, RestoreRequest, Target};
use cluster_backup::storage::{chunks, probe};
use cluster_backup::{Error, Extent, Manifest, Options, Put, Repository, wal};
use cluster_core::{Epoch, Lsn, TimelineId};
use tokio::time::Instant;

use server::{BUCKET, Server};

const DATABASE: u64 = 7;

/// Upper bound on the time to fail. PostgreSQL's archiver gets a timeout error after two minutes.
const FAILURE_LIMIT: Duration = Duration::from_secs(60);

fn repository_url() -> String {
    format!("s3://{BUCKET}/some/prefix")
}

fn open(options: Options) -> Repository {
    Repository::open_with(&repository_url(), options).expect("opens")
}

fn with_credentials(path: &Path) -> Options {
    Options {
        credentials: Some(path.to_owned()),
        ..Options::default()
    }
}

/// Formats an error with all its causes.
fn chain(error: &Error) -> String {
    let mut text = error.to_string();
    let mut next = std::error::Error::source(error);
    while let Some(cause) = next {
        text.push_str(&format!(": {cause}"));
        next = cause.source();
    }
    text
}

/// Returns incompressible bytes.
fn noise(length: usize) -> Vec<u8> {
    let mut state = 1_u64;
    let mut bytes = Vec::with_capacity(length + 4);
    while bytes.len() < length {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        bytes.extend_from_slice(&state.to_be_bytes()[..4]);
    }
    bytes.truncate(length);
    bytes
}

fn segment(number: u32) -> WalName {
    WalName::parse(&format!("00000001{:08X}{number:08X}", 0)).expect("a name")
}

async fn push(repository: &Repository, number: u32, file: &Path) -> Result<Put, Error> {
    wal::push(repository, DATABASE, Epoch(1), &segment(number), file).await
}

/// Stores a backup large enough for a multipart upload.
async fn back_up(repository: &Repository, folder: &Path) -> Result<Manifest, Error> {
    let mut archive = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    let large = noise(9 << 20);
    for (name, content) in [("PG_VERSION", &b"15\n"[..]), ("large", &large)] {
        header.set_size(content.len() as u64);
        header.set_mode(0o600);
        archive
            .append_data(&mut header, name, content)
            .expect("added");
    }
    std::fs::write(
        folder.join("base.tar"),
        archive.into_inner().expect("whole"),
    )
    .expect("written");
    chunks::store(
        repository,
        sample_manifest(),
        folder,
        &["base.tar".to_owned()],
    )
    .await
}

fn sample_manifest() -> Manifest {
    Manifest {
        format: 0,
        id: "one".to_owned(),
        database: DATABASE,
        major: 15,
        member: "m1".parse().expect("a name"),
        epoch: Epoch(1),
        timeline: TimelineId(1),
        start: Lsn(900),
        end: Lsn(1000),
        began_unix_ms: 1_700_000_000_000,
        ended_unix_ms: 1_700_000_005_000,
        key: None,
        packed: None,
        findings: Vec::new(),
        extent: Extent::Full,
        files: Vec::new(),
    }
}

/// A server with an archiver and a restorer user, their credentials files and an encryption key.
struct Fixture {
    folder: tempfile::TempDir,
    server: Server,
    identity: PathBuf,
    recipient: cluster_backup::Recipient,
}

impl Fixture {
    fn new() -> Fixture {
        let folder = tempfile::tempdir().expect("a directory");
        let server = Server::start();
        let objects = format!("arn:aws:s3:::{BUCKET}/*");
        let bucket = format!("arn:aws:s3:::{BUCKET}");
        let put = ("\"s3:PutObject\"", objects.as_str());
        let get = ("\"s3:GetObject\"", objects.as_str());
        let list = ("\"s3:ListBucket\"", bucket.as_str());
        server.user("archiver", &[put], &folder.path().join("archiver"));
        server.user("restorer", &[get, list], &folder.path().join("restorer"));
        server.enforce();
        let identity = folder.path().join("identity");
        let recipient = keys::generate(&identity).expect("made");
        Fixture {
            folder,
            server,
            identity,
            recipient,
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn archiver(&self) -> Repository {
        open(Options {
            recipients: vec![self.recipient.clone()],
            ..with_credentials(&self.path("archiver"))
        })
    }

    fn restorer(&self) -> Repository {
        open(Options {
            identity: Some(self.identity.clone()),
            ..with_credentials(&self.path("restorer"))
        })
    }

    /// Runs `clusterd-backup` with the restorer's credentials. Returns whether it succeeded, and
    /// its stdout and stderr.
    fn program(&self, arguments: &[&str], identity: Option<&Path>) -> (bool, String) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_clusterd-backup"));
        command.args(arguments);
        // A plain-HTTP store must work on a host without CA certificates.
        command
            .env("SSL_CERT_FILE", "/dev/null")
            .env_remove("SSL_CERT_DIR");
        command.env("CLUSTERD_REPOSITORY", repository_url());
        command.env("CLUSTERD_REPOSITORY_CREDENTIALS", self.path("restorer"));
        if let Some(identity) = identity {
            command.arg("--identity").arg(identity);
        }
        let finished = command.output().expect("clusterd-backup runs");
        let text = [finished.stdout, finished.stderr].concat();
        (
            finished.status.success(),
            String::from_utf8_lossy(&text).into_owned(),
        )
    }
}

#[tokio::test]
#[ignore = "needs an S3 server: use cargo xtask test"]
async fn put_only_client_backs_up_and_read_client_restores() {
    let fixture = Fixture::new();
    let file = fixture.path("segment");
    std::fs::write(&file, noise(1 << 20)).expect("written");
    let archiver = fixture.archiver();
    assert_eq!(push(&archiver, 1, &file).await.expect("put"), Put::Stored);
    assert_eq!(
        push(&archiver, 1, &file).await.expect("put"),
        Put::AlreadyExists
    );
    let backup = back_up(&archiver, fixture.folder.path())
        .await
        .expect("put");
    assert_eq!(backup.files.len(), 1);

    let tried = probe::check(&archiver, "1").await.expect("tried");
    assert!(tried.is_writable(), "{tried:?}");
    let may_not = tried
        .steps
        .iter()
        .filter(|attempt| attempt.problem.is_some());
    let may_not: Vec<&str> = may_not.map(|attempt| attempt.operation).collect();
    // In SeaweedFS, the permission to write includes deleting.
    let denied = if seaweedfs::IS_SELECTED.get() { 2 } else { 3 };
    assert_eq!(may_not, ["read", "list", "delete"][..denied]);

    // The archiver may do nothing else.
    let name = format!("{DATABASE}/backup/one/manifest.json");
    let read = archiver.get(&name).await.expect_err("refused");
    let list = archiver.list("").await.expect_err("refused");
    for refused in [&read, &list] {
        assert!(chain(refused).contains("403"), "{}", chain(refused));
    }
    let restorer = fixture.restorer();
    let put = push(&restorer, 2, &file).await.expect_err("refused");
    assert!(chain(&put).contains("403"), "{}", chain(&put));

    let back = fixture.path("back");
    let fetched = wal::fetch(&restorer, DATABASE, &segment(1), &back).await;
    assert!(fetched.expect("read"));
    assert!(std::fs::read(&back).expect("read") == noise(1 << 20));
    let fetched = wal::fetch(&restorer, DATABASE, &segment(3), &back).await;
    assert!(!fetched.expect("asked"), "the segment was never archived");
    let into = fixture.path("restored");
    let asked = RestoreRequest {
        target: Target::Latest,
        database: None,
        backup: None,
        into: &into,
        timeline: None,
        bin_dir: None,
        tablespace_layout: cluster_backup::unpack::tablespaces::TablespaceLayout::Standalone,
    };
    let plan = restore::plan_with(&restorer, asked, Default::default()).await;
    let performed =
        restore::perform_with(&restorer, &plan.expect("a plan"), &Default::default()).await;
    performed.expect("restored");
    assert!(std::fs::read(into.join("large")).expect("read") == noise(9 << 20));
    assert_cli_reads_repository(&fixture);
}

fn assert_cli_reads_repository(fixture: &Fixture) {
    let (succeeded, output) = fixture.program(&["list"], None);
    assert!(
        succeeded && output.starts_with("one  database 7"),
        "{output}"
    );
    let (succeeded, output) = fixture.program(&["key", "check"], Some(&fixture.identity));
    assert!(succeeded && output.contains("2 of 2"), "{output}");
    let (succeeded, output) = fixture.program(&["key", "check"], None);
    assert!(
        !succeeded && output.contains(fixture.recipient.as_str()),
        "{output}"
    );
    let back = fixture.path("back").display().to_string();
    let name = segment(1);
    let fetch = ["fetch", "--database", "7", name.as_str(), &back];
    let (succeeded, output) = fixture.program(&fetch, Some(&fixture.identity));
    assert!(succeeded && output.is_empty(), "{output}");
    let wrong = fixture.path("wrong");
    keys::generate(&wrong).expect("made");
    let (succeeded, output) = fixture.program(&fetch, Some(&wrong));
    assert!(
        !succeeded && output.contains(fixture.recipient.as_str()),
        "{output}"
    );
}

#[tokio::test]
#[ignore = "needs an S3 server: use cargo xtask test"]
async fn store_outage_fails_promptly_and_work_resumes_afterwards() {
    let folder = tempfile::tempdir().expect("a directory");
    let mut server = Server::start();
    let credentials = folder.path().join("credentials");
    server.credentials("any", "hush", "read_timeout = \"2s\"\n", &credentials);
    let repository = open(with_credentials(&credentials));
    let file = folder.path().join("segment");
    std::fs::write(&file, noise(256 << 10)).expect("written");

    let (progress, mut pushed) = tokio::sync::watch::channel(0);
    let pushing = tokio::spawn({
        let (repository, file) = (repository.clone(), file.clone());
        async move {
            for number in 0.. {
                if let Err(error) = push(&repository, number, &file).await {
                    return chain(&error);
                }
                progress.send_replace(number);
            }
            String::new()
        }
    });
    let several = tokio::time::timeout(FAILURE_LIMIT, pushed.wait_for(|number| *number > 2)).await;
    assert!(several.is_ok(), "nothing is stored");
    drop(several);
    server.kill();
    let killed = Instant::now();
    let error = tokio::time::timeout(FAILURE_LIMIT, pushing).await;
    let error = error.expect("an error in time").expect("no panic");
    println!("killed: {error} ({:?})", killed.elapsed());
    assert!(error.contains("could not store") && !error.contains("hush"));

    server.start_again();
    let number = *pushed.borrow() + 1;
    let stored = push(&repository, number, &file).await;
    assert_eq!(stored.expect("stored"), Put::Stored);

    server.freeze();
    let frozen = Instant::now();
    let error = tokio::time::timeout(FAILURE_LIMIT, push(&repository, 0, &file)).await;
    let error = chain(
        &error
            .expect("an error in time")
            .expect_err("the server is frozen"),
    );
    println!("frozen: {error} ({:?})", frozen.elapsed());
    assert!(error.contains("could not store"), "{error}");
}
