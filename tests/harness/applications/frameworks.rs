//! Frameworks and PostgreSQL's own clients with their default options, on a host of
//! [`Machines::with_frameworks`](crate::debian::Machines::with_frameworks).
//!
//! Each program creates its table, and then prints the unique token of every row that it commits.

use std::collections::HashSet;

use anyhow::{Result, ensure};

use super::installation::{Installation, quote, sources};
use crate::debian::Machine;
use crate::{WAIT_TIMEOUT, wait_until};

const SOURCES: [(&str, &str); 6] = sources!(
    "frameworks/django_app.py",
    "frameworks/knex_app.js",
    "frameworks/pdo_app.php",
    "frameworks/queue_app.py",
    "frameworks/rails_app.rb",
    "frameworks/sqlalchemy_app.py"
);

/// The name, the command, and the form of `clusterctl dsn`. The plain form has no timeouts that
/// would help a client to recover. PDO accepts no URL.
const PROGRAMS: [(&str, &str, &str); 6] = [
    ("django", "python3 frameworks/django_app.py", "plain"),
    (
        "knex",
        "PGSSLMODE=require /opt/node/bin/node frameworks/knex_app.js",
        "plain",
    ),
    ("pdo", "php frameworks/pdo_app.php", "libpq"),
    ("queue", "python3 frameworks/queue_app.py", "plain"),
    ("rails", "ruby frameworks/rails_app.rb", "plain"),
    (
        "sqlalchemy",
        "python3 frameworks/sqlalchemy_app.py",
        "plain",
    ),
];
const CONSUMER: &str = "pg_recvlogical";
/// More than a program can have in flight when a wait begins.
const NEW_ROWS: usize = 5;

/// The running programs, which are never restarted. They end with their host.
#[derive(Debug)]
pub struct Frameworks {
    installation: Installation,
    url: String,
}

impl Frameworks {
    /// Starts the programs, and a consumer of `slot`, whose plugin must be `test_decoding`. `dsn`
    /// returns the connection string in a given form.
    pub fn start(
        host: &Machine,
        password: &str,
        slot: &str,
        dsn: impl Fn(&str) -> Result<String>,
    ) -> Result<Self> {
        let installation = Installation::create(host, password)?;
        installation.add(&SOURCES)?;

        let url = dsn("plain")?.trim().to_owned();
        let consume = format!("{CONSUMER} -d {} --slot={slot} --start -f -", quote(&url));
        installation.start(CONSUMER, &consume, &url)?;
        for (name, command, form) in PROGRAMS {
            installation.start(name, command, &dsn(form)?)?;
        }
        Ok(Self { installation, url })
    }

    /// Waits until every program has committed more rows.
    pub fn wait_for_commits(&self) -> Result<()> {
        for (name, ..) in PROGRAMS {
            let before = self.output(name).lines().count();
            self.wait_for_output(name, |output| {
                let new = output.lines().count() - before;
                ensure!(new >= NEW_ROWS, "{new} new rows");
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Fails unless every row acknowledged so far is in a dump and reaches the slot's consumer.
    pub fn require_rows(&self) -> Result<()> {
        let tokens = PROGRAMS.map(|(name, ..)| self.output(name)).concat();
        let dump = self
            .installation
            .run(&format!("pg_dump {}", quote(&self.url)))?;
        require_tokens(&tokens, "the dump", &dump)?;
        self.wait_for_output(CONSUMER, |changes| {
            require_tokens(&tokens, "the stream", changes)
        })
    }

    fn wait_for_output(&self, program: &str, check: impl Fn(&str) -> Result<()>) -> Result<()> {
        wait_until(&format!("the output of {program}"), WAIT_TIMEOUT, || {
            let running = self.installation.ensure_running(program);
            match check(&self.output(program)) {
                Err(error) if running.is_ok() => {
                    let messages = self.installation.read(&format!("{program}.stderr"));
                    Err(format!("{error:#}; its messages: {messages}"))
                }
                _ => Ok(running),
            }
        })?
    }

    /// The complete lines that a program has printed.
    fn output(&self, program: &str) -> String {
        let mut text = self.installation.read(&format!("{program}.log"));
        text.truncate(text.rfind('\n').map_or(0, |end| end + 1));
        text
    }
}

/// `text` has COPY data or quoted values.
fn require_tokens(tokens: &str, source: &str, text: &str) -> Result<()> {
    let values: HashSet<&str> = text.split(['\n', '\t', '\'']).collect();
    let lost: Vec<&str> = tokens.lines().filter(|it| !values.contains(it)).collect();
    ensure!(
        lost.is_empty(),
        "{source} lacks acknowledged rows: {lost:?}"
    );
    Ok(())
}
