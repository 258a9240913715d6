//! A blocking guard client with a timeout on every call, used by the lease thread, at guard startup
//! and in tests. It needs no async runtime and sends one request at a time.
//!
//! After a timeout a late reply may still arrive, so every further call fails and the caller must
//! reconnect.

use std::io::{self, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use crate::clock;
use crate::protocol::{
    Answer, Arm, Event, GuardLine, Hello, KillReport, LINE_LIMIT, Outcome, Refusal, Request,
    RequestLine, Status, VERSION,
};

/// The longest line accepted from a guard. Replies can list many processes and tools.
const ANSWER_LIMIT: usize = 16 * LINE_LIMIT;

/// Why a call to the guard failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No guard is listening, or access to the socket is denied.
    #[error("could not connect to the guard")]
    Connect(#[source] io::Error),
    /// The connection failed. The request may or may not have been executed.
    #[error("could not communicate with the guard")]
    Io(#[source] io::Error),
    /// No reply arrived in time. The request may or may not have been executed.
    #[error("the guard did not answer within {limit:?}")]
    TimedOut {
        /// The timeout.
        limit: Duration,
    },
    /// An earlier call failed, so the caller must reconnect.
    #[error("the connection to the guard is broken")]
    Broken,
    /// The guard rejected the request and changed nothing.
    #[error("the guard refused the request")]
    Refused(#[source] Refusal),
    /// The reply does not match the request.
    #[error("unexpected reply from the guard: {0}")]
    Unexpected(String),
}

/// A connection to the guard.
#[derive(Debug)]
pub struct GuardConnection {
    stream: UnixStream,
    limit: Duration,
    next_id: u64,
    input: Vec<u8>,
    events: Vec<Event>,
    is_broken: bool,
}

impl GuardConnection {
    /// Connects to the guard. `limit` is the timeout of each later call.
    ///
    /// # Errors
    ///
    /// No guard is listening.
    pub fn connect(path: &Path, limit: Duration) -> Result<Self, Error> {
        let stream = UnixStream::connect(path).map_err(Error::Connect)?;
        Ok(Self {
            stream,
            limit,
            next_id: 1,
            input: Vec::new(),
            events: Vec::new(),
            is_broken: false,
        })
    }

    /// Returns the guard's identity and capabilities, and checks the protocol version.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub fn hello(&mut self) -> Result<Hello, Error> {
        match self.call(Request::Hello { version: VERSION })? {
            Answer::Hello(hello) => Ok(*hello),
            other => Err(unexpected(&other)),
        }
    }

    /// Sets or extends the kill deadline and returns the deadline in effect.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub fn arm(&mut self, arm: Arm) -> Result<Arm, Error> {
        match self.call(Request::Arm(arm))? {
            Answer::Armed(armed) => Ok(armed),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns the guard's current status.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub fn status(&mut self) -> Result<Status, Error> {
        match self.call(Request::Status)? {
            Answer::Status(status) => Ok(*status),
            other => Err(unexpected(&other)),
        }
    }

    /// Kills all PostgreSQL processes and waits until that is verified.
    ///
    /// # Errors
    ///
    /// See [`Error`]. The kill continues after a timeout.
    pub fn kill(&mut self, reason: &str) -> Result<KillReport, Error> {
        match self.call(Request::Kill {
            reason: reason.to_owned(),
        })? {
            Answer::Killed(report) => Ok(report),
            other => Err(unexpected(&other)),
        }
    }

    /// Sends a request and waits for the reply.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub fn call(&mut self, request: Request) -> Result<Answer, Error> {
        if self.is_broken {
            return Err(Error::Broken);
        }
        let id = self.next_id;
        self.next_id += 1;
        let deadline = clock::boottime() + self.limit;
        let outcome = self.exchange(&RequestLine { id, request }, deadline);
        self.is_broken = outcome.is_err();
        match outcome? {
            Outcome::Done(answer) => Ok(answer),
            Outcome::Refused(refusal) => Err(Error::Refused(refusal)),
        }
    }

    /// Waits for the next event.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub fn next_event(&mut self, limit: Duration) -> Result<Event, Error> {
        if !self.events.is_empty() {
            return Ok(self.events.remove(0));
        }
        match self.read_line(clock::boottime() + limit)? {
            GuardLine::Event(event) => Ok(event),
            GuardLine::Answer { .. } => Err(Error::Unexpected(
                "expected an event, received a reply".to_owned(),
            )),
        }
    }

    fn exchange(&mut self, line: &RequestLine, deadline: Duration) -> Result<Outcome, Error> {
        let mut text = serde_json::to_vec(line).map_err(|error| Error::Io(error.into()))?;
        text.push(b'\n');
        self.stream
            .set_write_timeout(Some(self.remaining(deadline)?))
            .map_err(Error::Io)?;
        self.stream
            .write_all(&text)
            .map_err(|error| self.failure(error))?;
        loop {
            match self.read_line(deadline)? {
                GuardLine::Answer { id, outcome } if id == Some(line.id) || id.is_none() => {
                    return Ok(outcome);
                }
                GuardLine::Answer { id, .. } => {
                    let id = id.unwrap_or_default();
                    return Err(Error::Unexpected(format!(
                        "reply to another request ({id})"
                    )));
                }
                GuardLine::Event(event) => self.events.push(event),
            }
        }
    }

    fn read_line(&mut self, deadline: Duration) -> Result<GuardLine, Error> {
        loop {
            if let Some(length) = self.input.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = self.input.drain(..=length).collect();
                return serde_json::from_slice(&line)
                    .map_err(|error| Error::Unexpected(error.to_string()));
            }
            if self.input.len() > ANSWER_LIMIT {
                return Err(Error::Unexpected("the line is too long".to_owned()));
            }
            self.stream
                .set_read_timeout(Some(self.remaining(deadline)?))
                .map_err(Error::Io)?;
            let mut buffer = [0; 8 * 1024];
            match self.stream.read(&mut buffer) {
                Ok(0) => return Err(Error::Io(io::ErrorKind::UnexpectedEof.into())),
                Ok(length) => self.input.extend_from_slice(&buffer[..length]),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(self.failure(error)),
            }
        }
    }

    fn remaining(&self, deadline: Duration) -> Result<Duration, Error> {
        match deadline.checked_sub(clock::boottime()) {
            Some(left) if !left.is_zero() => Ok(left),
            Some(_) | None => Err(Error::TimedOut { limit: self.limit }),
        }
    }

    fn failure(&self, error: io::Error) -> Error {
        match error.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => {
                Error::TimedOut { limit: self.limit }
            }
            _ => Error::Io(error),
        }
    }
}

fn unexpected(answer: &Answer) -> Error {
    Error::Unexpected(answer.name().to_owned())
}
