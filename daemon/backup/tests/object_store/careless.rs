//! A store that ignores conditional puts overwrites existing objects. `check` must detect this
//! before WAL is archived there.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};

use cluster_backup::storage::probe;

use crate::server::Server;
use crate::{open, with_credentials};

/// The conditional header, and a meaningless header name of the same length.
const CONDITION: [&[u8; 13]; 2] = [b"if-none-match", b"x-nobody-asks"];

/// Starts a proxy for the store that removes the condition from requests.
fn without_conditions(server: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("a local address");
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let server = TcpStream::connect(server).expect("connected");
            let duplicate = |stream: &TcpStream| stream.try_clone().expect("the stream is cloned");
            let (mut from_server, mut to_client) = (duplicate(&server), duplicate(&client));
            std::thread::spawn(move || std::io::copy(&mut from_server, &mut to_client));
            std::thread::spawn(move || pass(client, server));
        }
    });
    address
}

fn pass(mut client: TcpStream, mut server: TcpStream) {
    let mut buffer = vec![0; 64 << 10];
    while let Ok(read @ 1..) = client.read(&mut buffer) {
        let text = &mut buffer[..read];
        let found = text.windows(13).position(|window| window == CONDITION[0]);
        if let Some(offset) = found {
            text[offset..offset + 13].copy_from_slice(CONDITION[1]);
        }
        if server.write_all(text).is_err() {
            return;
        }
    }
    let _ = server.shutdown(std::net::Shutdown::Write);
}

#[tokio::test]
#[ignore = "needs an S3 server: use cargo xtask test"]
async fn detects_store_that_overwrites_existing_objects() {
    let folder = tempfile::tempdir().expect("a directory");
    let server = Server::start();
    let credentials = folder.path().join("credentials");
    server.credentials("any", "hush", "", &credentials);
    let good = probe::check(&open(with_credentials(&credentials)), "good").await;
    assert!(good.expect("tried").is_writable());

    let careless = without_conditions(server.address());
    let text = std::fs::read_to_string(&credentials).expect("read");
    let text = text.replace(&server.address().to_string(), &careless.to_string());
    std::fs::write(&credentials, text).expect("written");
    let found = probe::check(&open(with_credentials(&credentials)), "careless").await;
    let found = found.expect("tried");
    assert!(found.is_overwritten && !found.is_writable(), "{found:?}");
}
