//! The guard's non-blocking socket server: access control and line framing.
//!
//! A client that does not read is disconnected once its output buffer grows too large. An overlong
//! or malformed line gets an error reply, and the connection stays open.

use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags};
use rustix::net::sockopt::socket_peercred;

use crate::links;
use crate::log_line;
use crate::privileges::Account;
use crate::protocol::{self, Event, GuardLine, LINE_LIMIT, RequestLine};

/// Identifies a connection. Never reused.
pub type ClientId = u64;

/// Further connections are closed immediately.
const MAX_CLIENTS: usize = 64;

/// A client is disconnected if more than this many bytes are waiting to be sent to it.
const OUTPUT_LIMIT: usize = 1024 * 1024;

/// The pause after a failed accept. It can delay a kill, so it is far below the lease's kill
/// margin.
const ACCEPT_PAUSE: Duration = Duration::from_millis(1);

/// One line received from a client.
#[derive(Debug)]
pub struct Received {
    /// The sender.
    pub client: ClientId,
    /// The parsed request, or the parse error.
    pub line: Result<RequestLine, MalformedRequest>,
}

/// A line that is not a valid request.
#[derive(Debug)]
pub struct MalformedRequest {
    /// The request id, if present, so that a newer client can match the refusal to its request.
    pub id: Option<u64>,
    /// The parse error.
    pub error: String,
}

#[derive(Debug)]
struct Client {
    id: ClientId,
    stream: UnixStream,
    input: Vec<u8>,
    /// The rest of a line that was too long is being skipped.
    is_skipping: bool,
    output: Vec<u8>,
    is_subscribed: bool,
    is_closed: bool,
}

/// The listening socket and its clients.
#[derive(Debug)]
pub struct Server {
    listener: UnixListener,
    clients: Vec<Client>,
    next_id: ClientId,
    allowed: Vec<u32>,
}

impl Server {
    /// Listens on `path`, replacing a stale socket. The caller must hold the guard's lock.
    ///
    /// # Errors
    ///
    /// The socket could not be created, or its owner or mode could not be set.
    pub fn listen(path: &Path, owner: &Account) -> io::Result<Self> {
        let listener = links::listen(path, owner)?;
        listener.set_nonblocking(true)?;
        let allowed = vec![
            0,
            owner.uid.as_raw(),
            nix::unistd::Uid::effective().as_raw(),
        ];
        Ok(Self {
            listener,
            clients: Vec::new(),
            next_id: 1,
            allowed,
        })
    }

    /// Adds the descriptors to poll to `list`.
    pub fn watch<'a>(&'a self, list: &mut Vec<PollFd<'a>>) {
        list.push(PollFd::from_borrowed_fd(
            self.listener.as_fd(),
            PollFlags::IN,
        ));
        for client in &self.clients {
            let mut flags = PollFlags::IN;
            if !client.output.is_empty() {
                flags |= PollFlags::OUT;
            }
            list.push(PollFd::from_borrowed_fd(client.stream.as_fd(), flags));
        }
    }

    /// Accepts, reads and writes as much as is possible without blocking.
    pub fn process_io(&mut self) -> Vec<Received> {
        self.accept();
        let mut received = Vec::new();
        for client in &mut self.clients {
            client.flush();
            client.read(&mut received);
        }
        self.clients.retain(|client| !client.is_closed);
        received
    }

    /// Queues a line for one client, if it is still connected.
    pub fn send(&mut self, client: ClientId, line: &GuardLine) {
        if let Some(client) = self
            .clients
            .iter_mut()
            .find(|candidate| candidate.id == client)
        {
            client.queue(line);
        }
    }

    /// Queues an event for all subscribers.
    pub fn publish(&mut self, event: &Event) {
        let line = GuardLine::Event(event.clone());
        for client in self
            .clients
            .iter_mut()
            .filter(|client| client.is_subscribed)
        {
            client.queue(&line);
        }
    }

    /// Subscribes a client to events.
    pub fn subscribe(&mut self, client: ClientId) {
        if let Some(client) = self
            .clients
            .iter_mut()
            .find(|candidate| candidate.id == client)
        {
            client.is_subscribed = true;
        }
    }

    fn accept(&mut self) {
        loop {
            let stream = match self.listener.accept() {
                Ok((stream, _)) => stream,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(_) => {
                    // Out of file descriptors: the listener stays readable, and a guard with
                    // real-time priority must not spin on it.
                    std::thread::sleep(ACCEPT_PAUSE);
                    return;
                }
            };
            let user = socket_peercred(&stream).map(|credentials| credentials.uid.as_raw());
            let is_allowed = user.is_ok_and(|user| self.allowed.contains(&user));
            if !is_allowed || self.clients.len() >= MAX_CLIENTS {
                let uid = user.map_or_else(|_| "unknown".to_owned(), |uid| uid.to_string());
                let reason = if is_allowed {
                    "too many clients"
                } else {
                    "access denied"
                };
                log_line!(Warning, "rejected a connection from uid {uid}: {reason}");
                continue;
            }
            if stream.set_nonblocking(true).is_ok() {
                self.clients.push(Client {
                    id: self.next_id,
                    stream,
                    input: Vec::new(),
                    is_skipping: false,
                    output: Vec::new(),
                    is_subscribed: false,
                    is_closed: false,
                });
                self.next_id += 1;
            }
        }
    }
}

impl Client {
    fn queue(&mut self, line: &GuardLine) {
        match serde_json::to_vec(line) {
            Ok(text) => self.output.extend(text),
            Err(error) => return log_line!(Error, "could not serialize a reply: {error}"),
        }
        self.output.push(b'\n');
        self.flush();
        if self.output.len() > OUTPUT_LIMIT {
            log_line!(
                Warning,
                "disconnecting client {}: it is not reading its replies",
                self.id
            );
            self.is_closed = true;
        }
    }

    fn flush(&mut self) {
        while !self.output.is_empty() {
            match self.stream.write(&self.output) {
                Ok(written) => drop(self.output.drain(..written)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => {
                    self.is_closed = true;
                    return;
                }
            }
        }
    }

    /// Reads at most one buffer per call, so that one client cannot starve the others.
    fn read(&mut self, received: &mut Vec<Received>) {
        let mut buffer = [0; 16 * 1024];
        match self.stream.read(&mut buffer) {
            Ok(0) => self.is_closed = true,
            Ok(length) => self.input.extend_from_slice(&buffer[..length]),
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) =>
            {
                return;
            }
            Err(_) => self.is_closed = true,
        }
        while let Some(end) = self.input.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = self.input.drain(..=end).collect();
            if std::mem::take(&mut self.is_skipping) {
                continue;
            }
            let line = serde_json::from_slice(&line).map_err(|error| MalformedRequest {
                id: protocol::id_of(&line),
                error: error.to_string(),
            });
            received.push(Received {
                client: self.id,
                line,
            });
        }
        if self.input.len() >= LINE_LIMIT {
            self.input.clear();
            if !self.is_skipping {
                self.is_skipping = true;
                let line = Err(MalformedRequest {
                    id: None,
                    error: format!("the request line is longer than {LINE_LIMIT} bytes"),
                });
                received.push(Received {
                    client: self.id,
                    line,
                });
            }
        }
    }
}
