//! An S3 server (moto or SeaweedFS) on a free loopback port, with users and policies. It is killed on drop.

use std::fmt::Write as _;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tokio::net::TcpSocket;
use tokio::time::Instant;

use crate::seaweedfs;

/// The only bucket.
pub const BUCKET: &str = "backups";

/// Startup takes several seconds on a slow machine.
const START_LIMIT: Duration = Duration::from_secs(60);

/// The running server.
pub struct Server {
    child: Child,
    address: SocketAddr,
    /// The directory of SeaweedFS; `None` for moto.
    seaweedfs: Option<tempfile::TempDir>,
    /// Bound but not listening, so the kernel gives the port to nobody else, even while the server
    /// is down. The server can bind it, because both set `SO_REUSEADDR`.
    _reservation: TcpSocket,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

impl Server {
    /// Starts the server with one bucket. Every request is allowed until [`Server::enforce`].
    pub fn start() -> Server {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.set_reuseaddr(true).expect("set");
        let folder = seaweedfs::IS_SELECTED
            .get()
            .then(|| tempfile::tempdir().expect("a directory"));
        let ip = folder
            .as_ref()
            .map_or([127, 0, 0, 1], |_| seaweedfs::own_ip());
        socket.bind((ip, 0).into()).expect("a port");
        let address = socket.local_addr().expect("a local address");
        let mut server = Server {
            child: spawn(address, folder.as_ref()),
            address,
            seaweedfs: folder,
            _reservation: socket,
        };
        server.wait();
        server
    }

    /// Restarts the server on the same address, without its previous contents.
    pub fn start_again(&mut self) {
        if let Some(folder) = &mut self.seaweedfs {
            *folder = tempfile::tempdir().expect("a directory");
        }
        self.child = spawn(self.address, self.seaweedfs.as_ref());
        self.wait();
    }

    /// Returns the listen address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Kills the server, like a power loss.
    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Stops the process, so that connections are accepted but never answered.
    pub fn freeze(&self) {
        let pid = rustix::process::Pid::from_child(&self.child);
        rustix::process::kill_process(pid, rustix::process::Signal::STOP).expect("stopped");
    }

    fn wait(&mut self) {
        let until = Instant::now() + START_LIMIT;
        while TcpStream::connect(self.address).is_err() {
            let ended = self.child.try_wait().expect("asked");
            assert!(ended.is_none(), "the object store exited: {ended:?}");
            assert!(Instant::now() < until, "the object store does not start");
            std::thread::sleep(Duration::from_millis(50));
        }
        self.ask("PUT", &format!("/{BUCKET}"), "s3", "");
    }

    /// Starts enforcing user policies.
    pub fn enforce(&self) {
        if self.seaweedfs.is_none() {
            self.ask("POST", "/moto-api/reset-auth", "moto-api", "0");
        }
    }

    /// Creates a user whose policy allows `statements` (actions, resource), and writes a
    /// credentials file to `path`. SeaweedFS has such users from its start.
    pub fn user(&self, name: &str, statements: &[(&str, &str)], path: &Path) {
        if self.seaweedfs.is_some() {
            return self.credentials(name, seaweedfs::SECRET, "", path);
        }
        let iam = |body: &str| self.ask("POST", "/", "iam", &format!("{body}&Version=2010-05-08"));
        iam(&format!("Action=CreateUser&UserName={name}"));
        let statements: Vec<String> = statements
            .iter()
            .map(|(actions, resource)| {
                format!(r#"{{"Effect":"Allow","Action":[{actions}],"Resource":"{resource}"}}"#)
            })
            .collect();
        let policy = format!(
            r#"{{"Version":"2012-10-17","Statement":[{}]}}"#,
            statements.join(",")
        );
        iam(&format!(
            "Action=PutUserPolicy&UserName={name}&PolicyName=only&PolicyDocument={}",
            escaped(&policy)
        ));
        let made = iam(&format!("Action=CreateAccessKey&UserName={name}"));
        let id = between(&made, "<AccessKeyId>", "</AccessKeyId>");
        let secret = between(&made, "<SecretAccessKey>", "</SecretAccessKey>");
        self.credentials(&id, &secret, "", path);
    }

    /// Writes a credentials file, with `more` appended.
    pub fn credentials(&self, id: &str, secret: &str, more: &str, path: &Path) {
        let mut options = std::fs::OpenOptions::new();
        let options = options.write(true).create(true).truncate(true).mode(0o600);
        let mut file = options.open(path).expect("opened");
        write!(
            file,
            "aws_endpoint = \"http://{}\"\naws_allow_http = true\naws_region = \"us-east-1\"\n\
             aws_access_key_id = \"{id}\"\naws_secret_access_key = \"{secret}\"\n{more}",
            self.address
        )
        .expect("written");
    }

    /// Creates a bucket with object lock enabled.
    pub fn make_locked(&self, bucket: &str) {
        let lock = "x-amz-bucket-object-lock-enabled: true\r\n";
        let made = self.send("PUT", &format!("/{bucket}"), "s3", lock, "");
        assert!(made.contains(" 200 "), "{made}");
    }

    /// Prevents deletion of the object's current version before `until`. A default retention rule
    /// on the bucket would do the same, but moto then requires a header that Amazon S3 does not.
    pub fn lock(&self, bucket: &str, object: &str, until: &str) {
        let retention = format!(
            "<Retention><Mode>COMPLIANCE</Mode><RetainUntilDate>{until}</RetainUntilDate></Retention>"
        );
        self.ask(
            "PUT",
            &format!("/{bucket}/{object}?retention"),
            "s3",
            &retention,
        );
    }

    /// Changes the storage class of an object, as a lifecycle rule would.
    pub fn move_to_glacier(&self, path: &str) {
        let headers = format!("x-amz-copy-source: {path}\r\nx-amz-storage-class: GLACIER\r\n");
        let copied = self.send("PUT", path, "s3", &headers, "");
        assert!(copied.contains(" 200 "), "{copied}");
    }

    /// Returns the XML listing of all object versions.
    pub fn versions(&self, bucket: &str) -> String {
        self.ask("GET", &format!("/{bucket}?versions"), "s3", "")
    }

    /// Deletes one entry of that listing and returns the raw response.
    pub fn delete_version(&self, bucket: &str, entry: &str) -> String {
        let key = between(entry, "<Key>", "</Key>");
        let version = between(entry, "<VersionId>", "</VersionId>");
        let path = format!("/{bucket}/{key}?versionId={version}");
        self.send("DELETE", &path, "s3", "", "")
    }

    fn ask(&self, method: &str, path: &str, service: &str, body: &str) -> String {
        let answer = self.send(method, path, service, "", body);
        let is_ok = answer
            .lines()
            .next()
            .is_some_and(|line| line.contains(" 200 "));
        assert!(is_ok, "{method} {path} {body}: {answer}");
        answer
    }

    /// Sends a raw request without a signature, or with a dummy one from which moto reads the service.
    fn send(&self, method: &str, path: &str, service: &str, more: &str, body: &str) -> String {
        let form = match service {
            "iam" => "application/x-www-form-urlencoded",
            _ => "text/plain",
        };
        let signature = match self.seaweedfs {
            Some(_) => String::new(),
            None => format!(
                "Authorization: AWS4-HMAC-SHA256 Credential=anybody/20260101/us-east-1/{service}/aws4_request, \
                 SignedHeaders=host, Signature=none\r\n"
            ),
        };
        let mut stream = TcpStream::connect(self.address).expect("connected");
        write!(
            stream,
            "{method} {path} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\
             Content-Type: {form}\r\nContent-Length: {}\r\n{more}{signature}\r\n{body}",
            self.address,
            body.len()
        )
        .expect("asked");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("answered");
        answer
    }
}

fn spawn(address: SocketAddr, seaweedfs: Option<&tempfile::TempDir>) -> Child {
    let cache = std::env::var_os("MATRIARCH_CACHE").expect("run this with `cargo xtask test`");
    let cache = PathBuf::from(cache);
    let mut command = Command::new(cache.join("object-store/bin/moto_server"));
    command
        .args(["--host", "127.0.0.1", "--port", &address.port().to_string()])
        .env("INITIAL_NO_AUTH_ACTION_COUNT", "inf");
    if let Some(folder) = seaweedfs {
        command = seaweedfs::command(&cache, folder.path(), address);
    }
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("the object store starts")
}

fn between(text: &str, before: &str, after: &str) -> String {
    let found = text
        .split_once(before)
        .and_then(|(_, rest)| rest.split_once(after));
    found.expect("the response has the element").0.to_owned()
}

/// Percent-encodes `text` for a form body.
fn escaped(text: &str) -> String {
    text.bytes().fold(String::new(), |mut all, byte| {
        let _ = write!(all, "%{byte:02X}");
        all
    })
}
