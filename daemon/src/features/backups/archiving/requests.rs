//! The socket on which `archive_command` names a WAL file and waits for the outcome.

use crate::sys::limits;
use std::path::Path;
use std::time::Duration;

use cluster_backup::format::names::WalName;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Binds the socket, waiting for its directory to be created.
pub(crate) async fn listen(socket: &Path) -> UnixListener {
    let mut previous = String::new();
    loop {
        // An earlier daemon may have left it.
        let _ = std::fs::remove_file(socket);
        let error = match UnixListener::bind(socket) {
            Ok(listener) => return listener,
            Err(error) => error.to_string(),
        };
        if previous != error {
            tracing::warn!(socket = %socket.display(), error, "could not bind the archive socket; WAL archiving is waiting for it");
        }
        previous = error;
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

pub(crate) struct Request {
    stream: UnixStream,
    line: String,
}

impl Request {
    /// The next request. PostgreSQL has one archiver, so they come one at a time.
    pub async fn accept(listener: &UnixListener) -> Request {
        loop {
            let Ok((mut stream, _)) = listener.accept().await else {
                tokio::time::sleep(RETRY_INTERVAL).await;
                continue;
            };
            let mut line = String::new();
            let read = tokio::time::timeout(
                limits::LOCAL,
                BufReader::new(&mut stream).read_line(&mut line),
            )
            .await;
            // A command that was killed with its server sends no complete line.
            if matches!(read, Ok(Ok(_))) && line.ends_with('\n') {
                return Request { stream, line };
            }
        }
    }

    pub fn name(&self) -> Result<WalName, cluster_backup::Error> {
        let name = self.line.trim().strip_prefix("push ").unwrap_or_default();
        WalName::parse(name)
    }

    /// Returns whether the client was still waiting.
    pub async fn reply(mut self, outcome: &Result<(), String>) -> bool {
        let text = match outcome {
            Ok(()) => "ok\n".to_owned(),
            Err(error) => format!("error {}\n", error.replace('\n', " ")),
        };
        // If the client has disconnected, PostgreSQL retries.
        self.stream.write_all(text.as_bytes()).await.is_ok()
    }
}
