//! `clusterd-backup push`: PostgreSQL's `archive_command`, which asks the daemon to archive a file.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use cluster_backup::format::names::WalName;

/// The daemon replies once the file is in the repository. PostgreSQL retries after a failure.
const REPLY_TIMEOUT: Duration = Duration::from_secs(120);

pub fn run(socket: &Path, name: &str) -> anyhow::Result<()> {
    let name = WalName::parse(name)?;
    let mut stream = UnixStream::connect(socket)
        .with_context(|| format!("could not connect to clusterd at {}", socket.display()))?;
    stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
    writeln!(stream, "push {}", name.as_str())?;
    let mut reply = String::new();
    BufReader::new(stream)
        .read_line(&mut reply)
        .context("could not read the reply from clusterd")?;
    match reply.trim() {
        "ok" => Ok(()),
        "" => anyhow::bail!("clusterd closed the connection without a reply"),
        error => anyhow::bail!("{}", error.trim_prefix("error ")),
    }
}
