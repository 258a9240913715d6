//! The application's writers and a logical consumer. They know only a connection string.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::clients::rows::Rows;
use crate::debian::Machine;
use crate::debian::admin::BIN;
use crate::orphans;

pub const SLOT: &str = "cdc";
/// The role and the password of the consumer.
pub const CONSUMER: &str = "consumer";
/// The remainder of an id identifies its writer, whose ids increase.
pub const WRITERS: u64 = 2;
const WRITE_INTERVAL: Duration = Duration::from_millis(40);
/// The pause before a client reconnects, and between the consumer's reads.
const IDLE_INTERVAL: Duration = Duration::from_millis(400);
const END_OF_RESULT: &str = "end-of-result";

/// What the clients are configured with, and what they have seen.
#[derive(Default)]
pub struct Clients {
    /// A connection string for the primary of either site, without a role.
    pub servers: String,
    pub app_password: String,
    /// No writer has used this id or a higher one.
    pub next_id: u64,
    pub acknowledged: Rows,
    pub consumed: Rows,
    /// The consumer was told that its slot does not exist, and has stopped.
    pub is_told: bool,
    pub writer_error: String,
    pub consumer_error: String,
    is_stopped: bool,
}

/// The running clients. They stop when this is dropped.
pub struct Load(Shared);

#[derive(Clone)]
struct Shared {
    host: Machine,
    clients: Arc<Mutex<Clients>>,
}

impl Load {
    /// Starts the clients on `host`.
    pub fn start(host: &Machine, servers: String, app_password: String) -> Self {
        let clients = Clients {
            servers,
            app_password,
            ..Clients::default()
        };
        let shared = Shared {
            host: host.clone(),
            clients: Arc::new(Mutex::new(clients)),
        };
        for writer in 0..WRITERS {
            shared.repeat(move |shared| {
                if let Err(error) = shared.write(writer) {
                    shared.lock().writer_error = format!("{error:#}");
                }
            });
        }
        shared.repeat(|shared| {
            if let Err(error) = shared.consume() {
                let (mut clients, text) = (shared.lock(), format!("{error:#}"));
                clients.is_told |= text.contains(&format!("slot \"{SLOT}\" does not exist"));
                clients.consumer_error = text;
            }
        });
        Self(shared)
    }

    pub fn clients(&self) -> MutexGuard<'_, Clients> {
        self.0.lock()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.clients().is_stopped = true;
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Clients> {
        self.clients.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn repeat(&self, client: impl Fn(&Shared) + Send + 'static) {
        let shared = self.clone();
        std::thread::spawn(move || {
            while !shared.lock().is_stopped {
                client(&shared);
                std::thread::sleep(IDLE_INTERVAL);
            }
        });
    }

    fn connect(&self, user: &str, password: &str) -> Result<Session> {
        let servers = self.lock().servers.clone();
        Session::open(
            &self.host,
            &format!("{servers} user={user} password={password}"),
        )
    }

    fn write(&self, writer: u64) -> Result<()> {
        let password = self.lock().app_password.clone();
        let mut session = self.connect("app", &password)?;
        while !self.lock().is_stopped {
            let id = {
                let mut clients = self.lock();
                clients.next_id += WRITERS;
                clients.next_id - WRITERS + writer
            };
            session.query(&format!("INSERT INTO entries VALUES ({id})"))?;
            self.lock().acknowledged.insert(id);
            std::thread::sleep(WRITE_INTERVAL);
        }
        Ok(())
    }

    /// Advances the slot only past changes that it has recorded.
    fn consume(&self) -> Result<()> {
        if self.lock().is_told {
            return Ok(());
        }
        let mut session = self.connect(CONSUMER, CONSUMER)?;
        while !self.lock().is_stopped {
            let changes = session.query(&format!(
                r"SELECT lsn, substring(data FROM '^table public.entries: INSERT: id\[bigint\]:(\d+)')
                  FROM pg_logical_slot_peek_changes('{SLOT}', NULL, NULL)"
            ))?;
            let changes: Vec<_> = changes.iter().filter_map(|it| it.split_once('|')).collect();
            let ids = changes.iter().filter_map(|(_, id)| id.parse::<u64>().ok());
            self.lock().consumed.extend(ids);
            if let Some((lsn, _)) = changes.last() {
                session.query(&format!(
                    "SELECT FROM pg_replication_slot_advance('{SLOT}', '{lsn}')"
                ))?;
            }
            std::thread::sleep(IDLE_INTERVAL);
        }
        Ok(())
    }
}

/// A running `psql`, which exits at its first error.
struct Session {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Session {
    /// Returns once it is connected.
    fn open(host: &Machine, connection: &str) -> Result<Self> {
        let enter = host.enter()?;
        let script = format!("exec {BIN}/psql -XAtqw -v ON_ERROR_STOP=1 '{connection}'");
        let mut command = Command::new(&enter[0]);
        command.args(&enter[1..]).args(["sh", "-c", &script]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = orphans::spawn(command.stderr(Stdio::piped())).context("start psql")?;
        let output = BufReader::new(child.stdout.take().context("psql has no stdout")?);
        let mut session = Self { child, output };
        session.query("SELECT")?;
        Ok(session)
    }

    fn query(&mut self, sql: &str) -> Result<Vec<String>> {
        let input = self.child.stdin.as_mut().context("psql has no stdin")?;
        // If psql has exited, its message says more than the broken pipe.
        if writeln!(input, "{sql};\n\\echo {END_OF_RESULT}").is_ok() {
            let mut lines = Vec::new();
            for line in (&mut self.output).lines() {
                match line? {
                    line if line == END_OF_RESULT => return Ok(lines),
                    line => lines.push(line),
                }
            }
        }
        let mut message = String::new();
        let errors = self.child.stderr.as_mut().context("psql has no stderr")?;
        errors.read_to_string(&mut message)?;
        bail!("{}", message.trim())
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // `wait` closes stdin, which ends psql.
        let _ = self.child.wait();
    }
}
