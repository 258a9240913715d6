//! `local probe`: an HTTP health check for keepalived, which cannot send one itself.

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::args::Probe;
use crate::exit::{CliError, ExitKind};

const MAX_STATUS_BYTES: u64 = 256;

/// Succeeds only if the path returns 200.
pub async fn run(args: &Probe) -> Result<(), CliError> {
    let (path, address) = (args.path.trim_start_matches('/'), &args.address);
    if path.is_empty() || !path.chars().all(|c| c.is_ascii_graphic()) {
        return Err(CliError::new(
            ExitKind::Usage,
            "expected a path such as /primary",
        ));
    }
    let request = async {
        let mut socket = TcpStream::connect(address).await?;
        let text =
            format!("OPTIONS /{path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
        socket.write_all(text.as_bytes()).await?;
        let mut line = String::new();
        BufReader::new(socket.take(MAX_STATUS_BYTES))
            .read_line(&mut line)
            .await?;
        std::io::Result::Ok(line)
    };
    let unreachable =
        |cause: String| CliError::new(ExitKind::Unreachable, format!("{address}: {cause}"));
    let line = match tokio::time::timeout(args.timeout, request).await {
        Ok(result) => result.map_err(|error| unreachable(error.to_string()))?,
        Err(_elapsed) => return Err(unreachable("no response".to_owned())),
    };
    match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["HTTP/1.1", "200", ..] => Ok(()),
        ["HTTP/1.1", code, ..] => Err(CliError::new(
            ExitKind::NotReady,
            format!("/{path} returned {code}"),
        )),
        _ => Err(unreachable("the response is not HTTP".to_owned())),
    }
}
