//! Conditional writes: what a conflict, a lost reply and an existing object mean.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use cluster_backup::storage::chunks;
use cluster_backup::{Put, Repository};

use crate::server::Server;
use crate::{noise, open, with_credentials};

/// The replies to the next PUT requests, last first, and whether each request reaches the store.
type Faults = Arc<Mutex<Vec<(u16, bool)>>>;

fn serve(mut client: TcpStream, store: SocketAddr, faults: &Faults) -> std::io::Result<()> {
    let mut reader = BufReader::new(&client);
    let mut head = String::new();
    while reader.read_line(&mut head)? > 2 {}
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body)?;
    let fault = faults
        .lock()
        .expect("not poisoned")
        .pop_if(|_| head.starts_with("PUT"));
    let mut reply = Vec::new();
    if fault.is_none_or(|(_, reaches_store)| reaches_store) {
        let mut store = TcpStream::connect(store)?;
        store.write_all(
            head.replacen("\r\n", "\r\nconnection: close\r\n", 1)
                .as_bytes(),
        )?;
        store.write_all(&body)?;
        store.read_to_end(&mut reply)?;
    }
    match fault {
        Some((status, _)) => write!(
            client,
            "HTTP/1.1 {status} Fault\r\nconnection: close\r\ncontent-length: 0\r\n\r\n"
        ),
        None => client.write_all(&reply),
    }
}

#[tokio::test]
#[ignore = "needs an S3 server: use cargo xtask test"]
pub async fn a_put_succeeds_only_if_the_object_is_stored() {
    let (server, faults) = (Server::start(), Faults::default());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    server.credentials("any", "hush", "", file.path());
    let (store, proxy, shared) = (
        server.address(),
        listener.local_addr().unwrap(),
        faults.clone(),
    );
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, text.replace(&store.to_string(), &proxy.to_string())).unwrap();
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            serve(client, store, &shared).unwrap();
        }
    });
    let repository = open(with_credentials(file.path()));
    repository.put_new("taken", "theirs".into()).await.unwrap();
    for (name, replies, outcome, content) in [
        (
            "conflict",
            vec![(409, false); 2],
            Some(Put::Stored),
            Some("ours"),
        ),
        ("lasting-conflict", vec![(409, false); 100], None, None),
        (
            "lost-reply",
            vec![(500, true)],
            Some(Put::Stored),
            Some("ours"),
        ),
        ("false-precondition", vec![(412, false)], None, None),
        (
            "taken",
            vec![(503, false)],
            Some(Put::AlreadyExists),
            Some("theirs"),
        ),
    ] {
        *faults.lock().unwrap() = replies;
        assert_eq!(
            repository.put_new(name, "ours".into()).await.ok(),
            outcome,
            "{name}"
        );
        assert_eq!(
            repository.get(name).await.unwrap(),
            content.map(Into::into),
            "{name}"
        );
    }
}

#[tokio::test]
#[ignore = "needs an S3 server: use cargo xtask test"]
pub async fn a_multipart_upload_never_replaces_an_object() {
    let (server, folder) = (Server::start(), tempfile::tempdir().unwrap());
    let (any, put_only) = (folder.path().join("any"), folder.path().join("put-only"));
    server.user("any", &[("\"s3:*\"", "*")], &any);
    server.user("writer", &[("\"s3:PutObject\"", "*")], &put_only);
    server.enforce();
    let directory = Repository::open(&folder.path().join("repository").to_string_lossy()).unwrap();
    let s3 = open(with_credentials(&any));
    for (writer, reader) in [
        (&directory, &directory),
        (&s3, &s3),
        (&open(with_credentials(&put_only)), &s3),
    ] {
        let (facts, spool) = (crate::sample_manifest(), tempfile::tempdir().unwrap());
        let object = facts.object("base.tar");
        reader.put_new(&object, "first".into()).await.unwrap();
        std::fs::write(spool.path().join("base.tar"), noise(9 << 20)).unwrap();
        let stored = chunks::store(writer, facts, spool.path(), &["base.tar".to_owned()]).await;
        let error = crate::chain(&stored.unwrap_err());
        assert!(
            error.contains("already exists in the repository"),
            "{error}"
        );
        assert_eq!(reader.size(&object).await.unwrap(), Some(5));
    }
}
