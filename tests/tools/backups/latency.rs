//! A TCP proxy that adds latency. Its queues are unbounded, so it does not limit the bandwidth.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

/// Forwards every connection to `port` on loopback.
pub async fn serve(listener: TcpListener, port: u16, round_trip: Duration) {
    while let Ok((client, _)) = listener.accept().await {
        tokio::spawn(connect(client, port, round_trip));
    }
}

async fn connect(client: TcpStream, port: u16, round_trip: Duration) -> io::Result<()> {
    // The TCP handshake, which the kernel has answered at once.
    sleep(round_trip).await;
    let server = TcpStream::connect(("127.0.0.1", port)).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (from_client, to_client) = client.into_split();
    let (from_server, to_server) = server.into_split();
    tokio::spawn(forward(from_client, to_server, round_trip / 2));
    forward(from_server, to_client, round_trip / 2).await
}

async fn forward(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    delay: Duration,
) -> io::Result<()> {
    let (sender, mut queue) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        let mut buffer = vec![0; 1 << 20];
        while let Ok(read @ 1..) = from.read(&mut buffer).await {
            if sender
                .send((Instant::now() + delay, buffer[..read].to_vec()))
                .is_err()
            {
                break;
            }
        }
    });
    while let Some((due, bytes)) = queue.recv().await {
        // Timers round up to a millisecond, even when they are due.
        if due > Instant::now() {
            sleep_until(due).await;
        }
        to.write_all(&bytes).await?;
    }
    Ok(())
}
