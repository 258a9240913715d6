//! `local probe`: an HTTP health check for keepalived, which cannot send one itself.

use hyper::header::HOST;
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

use super::args::Probe;
use crate::exit::{CliError, ExitKind};

/// Succeeds only if the path returns 200.
pub async fn run(args: &Probe) -> Result<(), CliError> {
    let (path, address) = (args.path.trim_start_matches('/'), &args.address);
    let request = Request::options(format!("/{path}")).header(HOST, address);
    let request = request
        .body(String::new())
        .ok()
        .filter(|_| !path.is_empty());
    let request = request
        .ok_or_else(|| CliError::new(ExitKind::Usage, "expected a path such as /primary"))?;
    let exchange = async {
        let socket = TokioIo::new(TcpStream::connect(address).await?);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(socket).await?;
        tokio::spawn(connection);
        anyhow::Ok(sender.send_request(request).await?.status())
    };
    let (kind, text) = match tokio::time::timeout(args.timeout, exchange).await {
        Ok(Ok(StatusCode::OK)) => return Ok(()),
        Ok(Ok(code)) => (
            ExitKind::NotReady,
            format!("/{path} returned {}", code.as_u16()),
        ),
        Ok(Err(error)) => (ExitKind::Unreachable, format!("{address}: {error:#}")),
        Err(_elapsed) => (ExitKind::Unreachable, format!("{address}: no response")),
    };
    Err(CliError::new(kind, text))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};

    use super::*;

    #[tokio::test]
    async fn only_status_200_succeeds() {
        for (reply, expected) in [
            ("HTTP/1.1 200 OK\r\n\r\n", None),
            ("HTTP/1.1 503 No\r\n\r\n", Some(ExitKind::NotReady)),
            ("SSH-2.0\r\n", Some(ExitKind::Unreachable)),
            ("", Some(ExitKind::Unreachable)),
        ] {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let args = Probe {
                path: "primary".to_owned(),
                address: listener.local_addr().unwrap().to_string(),
                timeout: std::time::Duration::from_secs(30),
            };
            let serve = async {
                let mut socket = BufReader::new(listener.accept().await.unwrap().0);
                let mut line = String::new();
                socket.read_line(&mut line).await.unwrap();
                socket.write_all(reply.as_bytes()).await.unwrap();
                line
            };
            let (result, request) = tokio::join!(run(&args), serve);
            assert_eq!(request, "OPTIONS /primary HTTP/1.1\r\n");
            assert_eq!(result.err().map(|error| error.kind), expected, "{reply}");
        }
    }
}
