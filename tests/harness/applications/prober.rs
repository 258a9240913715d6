//! Measures the servers' own write outage, without a pool or a proxy.

use std::time::Duration;

use anyhow::Result;

use super::attempts::{Attempt, Mark, longest_gap};
use super::installation::Installation;
use crate::debian::Machine;
use crate::wait_until;

const PROGRAM: &str = "prober";
/// Several times Patroni's default `ttl`.
const LONGEST_OUTAGE: Duration = Duration::from_secs(120);

/// One connection to each server, which commits every 25 ms if that server is the primary.
#[derive(Debug)]
pub struct Prober(Installation);

impl Prober {
    /// Starts probing `servers` from `host` as the user `app`, and waits for a commit.
    pub fn start(host: &Machine, servers: &[Machine], password: &str) -> Result<Self> {
        let addresses: Vec<&str> = servers.iter().map(Machine::address).collect();
        let addresses = addresses.join(",");
        let installation = Installation::create(host, password)?;
        installation.query(
            &format!("host={addresses} target_session_attrs=read-write"),
            &format!("CREATE TABLE {} ()", installation.name),
        )?;
        installation.start(PROGRAM, "python3 prober.py", &addresses)?;
        let prober = Self(installation);
        prober.wait_for_commit()?;
        Ok(prober)
    }

    /// Waits until a transaction that starts after this call has committed.
    pub fn wait_for_commit(&self) -> Result<()> {
        let called = Mark::now();
        wait_until("a server accepts writes", LONGEST_OUTAGE, || {
            let commits = self.commits();
            match &commits {
                Ok(commits) if !commits.iter().any(|commit| commit.start > called.0) => {
                    Err("no commit".to_owned())
                }
                _ => Ok(commits.map(drop)),
            }
        })?
    }

    /// The longest time without a commit since `mark`.
    pub fn outage_since(&self, mark: &Mark) -> Result<Duration> {
        let now = Mark::now();
        Ok(longest_gap(&self.commits()?, *mark, now))
    }

    /// Stops probing.
    pub fn stop(self) -> Result<()> {
        self.0.stop()
    }

    fn commits(&self) -> Result<Vec<Attempt>> {
        self.0.ensure_running(PROGRAM)?;
        let mut attempts = self.0.attempts(PROGRAM)?;
        attempts.retain(|attempt| attempt.error.is_none());
        Ok(attempts)
    }
}
