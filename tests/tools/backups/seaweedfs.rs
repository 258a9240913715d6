//! SeaweedFS on the clients' host: an S3 server with TLS, behind the latency proxy.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use cluster_tests::cluster::host::{Host, log_file};
use cluster_tests::production::certificate_request;
use cluster_tests::{Cluster, WAIT_TIMEOUT, orphans, programs, wait_until};
use serde_json::json;
use tokio::net::TcpListener;

use super::latency;

pub const ACCESS_KEY: &str = "bench";
pub const SECRET_KEY: &str = "only-for-tests";
pub const REGION: &str = "us-east-1";

const TLS_PORT: u16 = 8443;
const METRICS_PORT: u16 = 9327;

/// As many as Matriarch keeps in flight with two jobs.
const PARALLEL_REQUESTS: u32 = 16;

#[derive(Clone, Copy)]
pub enum Direction {
    Upload,
    /// The content is discarded.
    Download,
}

/// The running server.
pub struct SeaweedFs {
    server: Child,
    host: Host,
    folder: PathBuf,
}

impl SeaweedFs {
    /// Starts the server without waiting for it. Its CA's certificate is `ca.crt` in the cluster's directory.
    pub fn start(cluster: &Cluster, round_trip: Duration) -> Result<Self> {
        let (host, folder) = (cluster.clients.clone(), cluster.folder.join("seaweedfs"));
        fs::create_dir(&folder)?;
        let address = &host.address;
        Host::run(certificate_request(&cluster.folder.join("ca"), "bench-ca"))?;
        let mut sign = certificate_request(&folder.join("server"), address);
        sign.current_dir(&cluster.folder)
            .args(["-CA", "ca.crt", "-CAkey", "ca.key"]);
        sign.args(["-addext", "basicConstraints=critical,CA:FALSE"]);
        // Older versions of pgBackRest compare only DNS names.
        sign.args([
            "-addext",
            &format!("subjectAltName=IP:{address},DNS:{address}"),
        ]);
        Host::run(sign)?;
        let identity = json!({
            "name": ACCESS_KEY,
            "credentials": [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}],
            "actions": ["Admin", "Read", "List", "Write"],
        });
        fs::write(
            folder.join("s3.json"),
            json!({"identities": [identity]}).to_string(),
        )?;
        let listener = cluster.run(TcpListener::bind((address.clone(), 443)))?;
        cluster.start_task(latency::serve(listener, TLS_PORT, round_trip));

        // The server creates sockets with fixed names in /tmp, so its directory becomes its /tmp.
        fs::copy(programs::seaweedfs()?, folder.join("weed"))?;
        let mut command = host.command(Path::new("unshare"));
        command.args([
            "--mount",
            "sh",
            "-c",
            r#"mount --bind "$0" /tmp && cd /tmp && exec ./weed "$@""#,
        ]);
        command.arg(&folder).args([
            "-logtostderr",
            "server",
            "-dir=/tmp",
            "-ip=127.0.0.1",
            "-master.telemetry=false",
            "-master.electionTimeout=1s",
            "-volume.max=100",
            "-s3",
            "-s3.config=s3.json",
            "-s3.cert.file=server.crt",
            "-s3.key.file=server.key",
            &format!("-s3.port.https={TLS_PORT}"),
            &format!("-metricsPort={METRICS_PORT}"),
        ]);
        command.stdin(Stdio::null()).stdout(Stdio::null());
        command.stderr(log_file(&folder.join("seaweedfs.log"))?);
        let server = command.spawn().context("start SeaweedFS")?;
        Ok(Self {
            server,
            host,
            folder,
        })
    }

    /// Creates a bucket, and waits until it accepts writes without delay.
    pub fn create_bucket(&self, bucket: &str) -> Result<()> {
        wait_until("SeaweedFS to start", WAIT_TIMEOUT, || {
            Host::run(self.s3("PUT", bucket)).map_err(|error| error.to_string())
        })?;
        // The first write allocates volumes. The second waits for the end of the master's warm-up.
        for _ in 0..2 {
            let mut put = self.s3("PUT", &format!("{bucket}/warm-up"));
            put.arg("--upload-file").arg(self.folder.join("server.crt"));
            Host::run(put)?;
        }
        Ok(())
    }

    /// Unlike deleting objects, this frees the disk space at once.
    pub fn remove_bucket(&self, bucket: &str) -> Result<()> {
        Host::run(self.s3("DELETE", bucket)).map(drop)
    }

    /// The size of a bucket's objects, in bytes.
    pub fn size(&self, bucket: &str) -> Result<u64> {
        let script = self.folder.join("script");
        fs::write(&script, format!("fs.du /buckets/{bucket}\n"))?;
        let mut shell = self.host.command(&self.folder.join("weed"));
        shell.args(["-logtostderr", "shell", "-master=127.0.0.1:9333"]);
        shell.env("TMPDIR", &self.folder).stdin(File::open(script)?);
        let output = String::from_utf8(orphans::output(&mut shell)?.stdout)?;
        let total = output.rsplit_once("logical size:");
        total
            .and_then(|(_, rest)| rest.split_whitespace().next()?.parse().ok())
            .with_context(|| format!("unexpected output of fs.du: {output}"))
    }

    /// The number of requests for a bucket so far.
    pub fn requests(&self, bucket: &str) -> Result<u64> {
        let metrics = Host::run(self.curl(&format!("http://127.0.0.1:{METRICS_PORT}/metrics")))?;
        let series = format!("SeaweedFS_s3_request_total{{bucket=\"{bucket}\"");
        let lines = metrics
            .lines()
            .filter_map(|line| line.strip_prefix(&series)?.split_once(' '));
        lines
            .map(|(_, count)| Ok(count.parse::<f64>()? as u64))
            .sum()
    }

    /// Makes `curl` transfer objects through the proxy. It uploads from its working directory.
    pub fn transfer(
        &self,
        curl: &mut Command,
        direction: Direction,
        bucket: &str,
        names: &[String],
    ) {
        let url = format!("https://{}/{bucket}/", self.host.address);
        let names = format!("{{{}}}", names.join(","));
        sign(curl);
        curl.args(["-fsS", "--fail-early", "--noproxy", "*", "--http1.1"]);
        curl.args(["--parallel", "--parallel-immediate", "--parallel-max"]);
        curl.arg(PARALLEL_REQUESTS.to_string());
        match direction {
            // Waiting for "100 Continue" would add a round trip.
            Direction::Upload => curl.args(["--expect100-timeout", "0.001", "-T", &names, &url]),
            Direction::Download => curl.args(["--output", "/dev/null", &(url + &names)]),
        };
    }

    fn s3(&self, method: &str, path: &str) -> Command {
        let mut curl = self.curl(&format!("http://127.0.0.1:8333/{path}"));
        sign(curl.args(["--request", method]));
        curl
    }

    fn curl(&self, url: &str) -> Command {
        let mut curl = self.host.command(Path::new("curl"));
        curl.args(["-fsS", "--noproxy", "*", "--max-time", "60", url]);
        curl
    }
}

fn sign(curl: &mut Command) {
    curl.args(["--aws-sigv4", &format!("aws:amz:{REGION}:s3")]);
    curl.args(["--user", &format!("{ACCESS_KEY}:{SECRET_KEY}")]);
    curl.args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
}

impl Drop for SeaweedFs {
    fn drop(&mut self) {
        // It may have been killed with its host already.
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}
