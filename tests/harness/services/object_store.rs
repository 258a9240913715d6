//! An S3 server on the clients' host, behind a proxy that injects network and server faults.

use std::net::SocketAddr;
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use anyhow::{Context, Result, ensure};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::OwnedReadHalf;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;
use tokio::sync::watch;

use super::transfer_gate::TransferGate;
use crate::clients::http;
use crate::cluster::host::Host;
use crate::cluster::member::chown_to_postgres;
use crate::cluster::{Cluster, WAIT_TIMEOUT, write_private};
use crate::{programs, wait_until};

/// The ports of the server and of the proxy.
const PORTS: [u16; 2] = [9000, 9001];
const METHODS: [&str; 5] = ["GET /", "HEAD /", "PUT /", "POST /", "DELETE /"];
const BUCKET: &str = "backups";
/// The number of request bytes that pass before [`StoreFault::Disconnects`] closes the connection.
const BROKEN_AFTER: usize = 100_000;

/// The fault that the proxy injects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreFault {
    /// No fault.
    Healthy,
    /// Responds with 503 Slow Down.
    Overloaded,
    /// Closes the connection in the middle of an upload.
    Disconnects,
    /// Accepts requests and does not respond.
    Hangs,
    /// Closes every connection.
    Refuses,
    /// Acknowledges PUT requests without storing the object.
    DropsWrites,
    /// Rejects the cluster's original credentials as expired.
    ExpiredCredentials,
}

const BUSY: &str = "HTTP/1.1 503 Slow Down\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
const STORED: &str =
    "HTTP/1.1 200 OK\r\nETag: \"0\"\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
/// Source: Amazon's "Error responses" of S3.
const EXPIRED: &str = "HTTP/1.1 400 Bad Request\r\nContent-Length: 92\r\nConnection: close\r\n\r\n\
    <Error><Code>ExpiredToken</Code><Message>The provided token has expired.</Message></Error>  ";
/// The cluster's original and renewed access key IDs.
const USERS: [&str; 2] = ["anybody", "renewed"];

/// The running server and its proxy.
#[derive(Debug)]
pub struct Store {
    server: Child,
    fault: watch::Sender<StoreFault>,
    address: SocketAddr,
    pub(crate) gate: TransferGate,
    requests: Arc<AtomicU64>,
}

impl Drop for Store {
    fn drop(&mut self) {
        // It may have been killed with its host already.
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

impl Store {
    /// Starts the server with an empty bucket, and the proxy.
    pub(crate) fn start(clients: &Host, runtime: &Runtime) -> Result<Store> {
        let [server, proxy_address] = PORTS.map(|port| format!("{}:{port}", clients.address));
        let mut command = clients.command(&programs::object_store()?);
        command.args(["--host", &clients.address, "--port", &PORTS[0].to_string()]);
        command.env("INITIAL_NO_AUTH_ACTION_COUNT", "inf");
        command.stdin(Stdio::null()).stdout(Stdio::null());
        let child = command.stderr(Stdio::null()).spawn();
        let (fault_sender, fault_receiver) = watch::channel(StoreFault::Healthy);
        let store = Store {
            server: child.context("start the object store")?,
            fault: fault_sender,
            address: proxy_address.parse()?,
            gate: TransferGate::default(),
            requests: Arc::default(),
        };
        wait_until("the object store answers", WAIT_TIMEOUT, || {
            let (server, limit) = (server.clone(), WAIT_TIMEOUT);
            let path = format!("/{BUCKET}");
            let create_bucket = async move { http::request("PUT", &server, &path, limit).await };
            match runtime.block_on(runtime.spawn(create_bucket)) {
                Ok(Ok(answer)) if answer.status == 200 => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })?;
        let address = store.address;
        let listener = runtime.block_on(runtime.spawn(TcpListener::bind(address)));
        runtime.spawn(serve(
            listener??,
            server,
            fault_receiver,
            store.gate.clone(),
            Arc::clone(&store.requests),
        ));
        Ok(store)
    }

    /// The text of a credentials file, with the proxy as the endpoint.
    pub(crate) fn credentials(&self) -> String {
        self.credentials_of(USERS[0])
    }

    fn credentials_of(&self, user: &str) -> String {
        format!(
            "aws_endpoint = \"http://{}\"\naws_allow_http = true\naws_region = \"us-east-1\"\n\
             aws_access_key_id = \"{user}\"\naws_secret_access_key = \"only-for-tests\"\n",
            self.address
        )
    }

    /// Sets the fault for all requests from now on.
    pub(crate) fn set_fault(&self, fault: StoreFault) {
        self.fault.send_replace(fault);
    }

    /// The key and the size of every object, according to the server.
    pub(crate) fn objects(&self, runtime: &Runtime) -> Result<Vec<(String, u64)>> {
        let server = format!("{}:{}", self.address.ip(), PORTS[0]);
        let path = format!("/{BUCKET}?list-type=2&max-keys=1000000");
        let list = async move { http::get(&server, &path, WAIT_TIMEOUT).await };
        let reply = runtime.block_on(runtime.spawn(list))??;
        ensure!(
            element(&reply.body, "IsTruncated") == Some("false"),
            "the listing is incomplete: {}",
            reply.head
        );
        let parse = |entry: &str| {
            let size = element(entry, "Size")?.parse().ok()?;
            Some((element(entry, "Key")?.to_owned(), size))
        };
        let entries = reply.body.split("<Contents>").skip(1);
        entries
            .map(|entry| parse(entry).with_context(|| format!("invalid object: {entry}")))
            .collect()
    }
}

/// The text of the first XML element with this name.
fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = xml.split_once(&format!("<{name}>"))?;
    Some(rest.split_once('<')?.0)
}

async fn serve(
    listener: TcpListener,
    server: String,
    fault: watch::Receiver<StoreFault>,
    gate: TransferGate,
    count: Arc<AtomicU64>,
) {
    while let Ok((client, _)) = listener.accept().await {
        if *fault.borrow() != StoreFault::Refuses {
            tokio::spawn(forward(
                client,
                server.clone(),
                fault.clone(),
                gate.clone(),
                Arc::clone(&count),
            ));
        }
    }
}

/// Forwards one connection until either side closes it or a fault ends it.
async fn forward(
    client: TcpStream,
    server: String,
    mut fault: watch::Receiver<StoreFault>,
    gate: TransferGate,
    count: Arc<AtomicU64>,
) {
    let Ok(server) = TcpStream::connect(server).await else {
        return;
    };
    let (mut from_client, mut to_client) = client.into_split();
    let (mut from_server, mut to_server) = server.into_split();
    let (gate, is_gated, response_fault) = (&gate, &AtomicBool::new(false), fault.clone());
    let responses = async move {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(read @ 1..) = from_server.read(&mut buffer).await {
            if is_gated.load(Ordering::Relaxed) {
                gate.pass(read).await;
            }
            let is_refused = *response_fault.borrow() == StoreFault::Refuses;
            if is_refused || to_client.write_all(&buffer[..read]).await.is_err() {
                break;
            }
        }
        to_client
    };
    let requests = async move {
        let (mut buffer, mut since_broken) = (vec![0; 64 << 10], 0);
        while let Ok(read @ 1..) = from_client.read(&mut buffer).await {
            if let Some(applies) = TransferGate::applies_to(&buffer[..read]) {
                is_gated.store(applies, Ordering::Relaxed);
            }
            if is_gated.load(Ordering::Relaxed) {
                gate.pass(read).await;
            }
            // A stalled request continues when the fault is cleared, if the client is still
            // waiting.
            if fault
                .wait_for(|fault| *fault != StoreFault::Hangs)
                .await
                .is_err()
            {
                return None;
            }
            let now = *fault.borrow();
            let request = &buffer[..read];
            if METHODS.iter().any(|it| request.starts_with(it.as_bytes())) {
                count.fetch_add(1, Ordering::Relaxed);
            }
            match now {
                StoreFault::Disconnects => since_broken += read,
                StoreFault::Overloaded => return Some(BUSY),
                StoreFault::Refuses => return None,
                StoreFault::DropsWrites if request.starts_with(b"PUT ") => {
                    discard_request(&mut from_client, request.to_vec()).await;
                    return Some(STORED);
                }
                StoreFault::ExpiredCredentials
                    if contains_text(request, &format!("Credential={}/", USERS[0])) =>
                {
                    discard_request(&mut from_client, request.to_vec()).await;
                    return Some(EXPIRED);
                }
                StoreFault::Healthy
                | StoreFault::Hangs
                | StoreFault::DropsWrites
                | StoreFault::ExpiredCredentials => since_broken = 0,
            }
            if since_broken > BROKEN_AFTER || to_server.write_all(request).await.is_err() {
                return None;
            }
        }
        None
    };
    tokio::pin!(responses);
    let injected_response = tokio::select! {
        injected_response = requests => injected_response,
        _ = &mut responses => None,
    };
    if let Some(injected_response) = injected_response {
        // The connection to the server was closed when forwarding stopped, so this completes.
        let mut to_client = responses.await;
        let _ = to_client.write_all(injected_response.as_bytes()).await;
    }
}

fn contains_text(text: &[u8], word: &str) -> bool {
    text.windows(word.len())
        .any(|window| window == word.as_bytes())
}

/// Reads and discards the rest of a request.
async fn discard_request(from: &mut OwnedReadHalf, mut request: Vec<u8>) {
    let mut buffer = vec![0; 64 << 10];
    while !is_complete_request(&request) {
        match from.read(&mut buffer).await {
            Ok(read @ 1..) => request.extend_from_slice(&buffer[..read]),
            _ => return,
        }
    }
}

fn is_complete_request(request: &[u8]) -> bool {
    const END: &[u8] = b"\r\n\r\n";
    let Some(head) = request.windows(END.len()).position(|window| window == END) else {
        return false;
    };
    let text = String::from_utf8_lossy(&request[..head]).to_lowercase();
    let length = text
        .lines()
        .find_map(|line| line.strip_prefix("content-length:"));
    let length: usize = length
        .and_then(|value| value.trim().parse().ok())
        .unwrap_or(0);
    request.len() >= head + END.len() + length
}

impl Cluster {
    /// Writes the credentials and returns the repository lines of `[backup]`.
    pub(crate) fn store_config(&self, store: &Store) -> Result<String> {
        let file = self.store_credentials();
        self.write_credentials(store, USERS[0])?;
        let url = Cluster::store_url();
        Ok(format!(
            "repository = \"{url}\"\ncredentials = \"{}\"",
            file.display()
        ))
    }

    fn write_credentials(&self, store: &Store, user: &str) -> Result<()> {
        let file = self.store_credentials();
        write_private(&file, &store.credentials_of(user))?;
        chown_to_postgres(&file)
    }

    /// Writes valid credentials to the file that all members read.
    pub fn renew_credentials(&self) -> Result<()> {
        let store = self.store.as_ref().context("there is no object store")?;
        self.write_credentials(store, USERS[1])
    }

    pub(crate) fn store_url() -> String {
        format!("s3://{BUCKET}/chaos")
    }

    pub(crate) fn store_credentials(&self) -> std::path::PathBuf {
        self.folder.join("store.toml")
    }

    /// The number of requests that the object store has received.
    pub fn store_requests(&self) -> Result<u64> {
        let store = self.store.as_ref().context("there is no object store")?;
        Ok(store.requests.load(Ordering::Relaxed))
    }

    /// Sets the fault for all requests to the object store from now on.
    pub fn set_store_fault(&self, fault: StoreFault) -> Result<()> {
        let store = self.store.as_ref().context("there is no object store")?;
        store.set_fault(fault);
        Ok(())
    }
}
