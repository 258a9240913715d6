//! Implements [`Supervisor`] with requests to `clusterd-guard`.

use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use cluster_postgres::{Program, ServerProcess, StopMode, Supervisor, SupervisorError, ToolExit};
use clusterd_guard::clock::boottime_ns;
use clusterd_guard::protocol::{
    Exit, FirstDeadline, Hello, Network, RefusalCode, Request, RunTool, StartPostmaster, Status,
    StopMode as GuardStop, ToolStop,
};

use ipnet::IpNet;
use tokio::time::{Instant, sleep};

use super::guard_client::{Error as GuardError, Guard};

/// The timeout of a status request.
const STATUS_LIMIT: Duration = Duration::from_millis(300);

/// The maximum age of a status that the guard pushed unasked.
const STATUS_AGE: Duration = Duration::from_secs(1);

/// The guard replies to a kill once it has verified it, and continues if we time out.
const KILL_LIMIT: Duration = Duration::from_secs(30);

/// How long the kernel may take to tear down a killed server that has much memory or waits for a
/// disk.
const TEARDOWN_TIMEOUT: Duration = Duration::from_secs(30);

/// The polling interval during that wait.
const TEARDOWN_POLL_INTERVAL: Duration = Duration::from_millis(4);

/// A supervisor that sends its requests to the guard's socket.
pub struct GuardSupervisor {
    guard: Guard,
}

impl From<GuardError> for SupervisorError {
    fn from(error: GuardError) -> Self {
        // The reason for a rejection is in the error's source.
        let cause = std::error::Error::source(&error).map(|cause| format!(": {cause}"));
        SupervisorError(format!("{error}{}", cause.unwrap_or_default()))
    }
}

impl GuardSupervisor {
    /// Shares an existing connection.
    pub fn new(guard: Guard) -> Self {
        Self { guard }
    }

    /// Kills PostgreSQL processes in our data directory that the guard did not start.
    pub async fn kill_foreign(&self) -> Result<(), SupervisorError> {
        self.guard.with_limit(KILL_LIMIT).kill_foreign().await?;
        Ok(())
    }

    /// The current status or, if the host is too busy to get it, one that the guard pushed
    /// recently. A cached status is never used to report that no processes are left, because
    /// releasing the epoch depends on that.
    pub async fn fresh_status(&self) -> Result<Status, SupervisorError> {
        if let Ok(status) = self.guard.with_limit(STATUS_LIMIT).status().await {
            return Ok(status);
        }
        if let Some(status) = self.pushed_status() {
            return Ok(status);
        }
        // The caller applies its own timeout.
        Ok(self.guard.status().await?)
    }

    fn pushed_status(&self) -> Option<Status> {
        let state = self.guard.state();
        let snapshot = state.borrow();
        let status = snapshot
            .status
            .as_ref()
            .filter(|status| age_of(status) < STATUS_AGE && status.set.is_some())?;
        snapshot.is_connected.then(|| status.clone())
    }

    /// Waits until a killed server's shared memory and process ids are released. Until then,
    /// PostgreSQL considers it still running.
    async fn wait_for_teardown(&self) -> Result<(), SupervisorError> {
        let is_spent = |status: &Status| status.set.as_ref().is_some_and(|set| set.is_spent);
        let begin = Instant::now();
        while is_spent(&self.guard.status().await?) {
            if begin.elapsed() > TEARDOWN_TIMEOUT {
                let text = "killed PostgreSQL processes have not exited";
                return Err(SupervisorError(text.to_owned()));
            }
            sleep(TEARDOWN_POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn set_id(&self) -> Result<u64, SupervisorError> {
        let set = self.guard.status().await?.set;
        set.map(|set| set.set_id)
            .ok_or_else(|| SupervisorError("no server is running".to_owned()))
    }

    /// Sends a request about the postmaster's sockets. Returns whether it took effect, or `None` if
    /// the guard does not support it.
    async fn change_sockets(
        &self,
        is_supported: fn(&Hello) -> bool,
        request: impl FnOnce(u64) -> Request,
    ) -> Result<Option<bool>, SupervisorError> {
        let hello = self.guard.hello().await?;
        if !is_supported(&hello) {
            return Ok(None);
        }
        let Some(set) = hello.status.set else {
            return Ok(Some(false));
        };
        match self.guard.call(request(set.set_id)).await {
            Ok(_) => Ok(Some(true)),
            Err(GuardError::Refused(refusal)) if refusal.code != RefusalCode::SignalFailed => {
                Ok(Some(false))
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn wait_for_tool(
        &self,
        id: u64,
        limit: Option<Duration>,
    ) -> Result<ToolExit, SupervisorError> {
        let guard_pid = self.guard.hello().await?.pid;
        let end = self.guard.wait_for_tool(id, guard_pid);
        let ended = match limit {
            None => end.await?,
            Some(limit) => match tokio::time::timeout(limit, end).await {
                Ok(ended) => ended?,
                Err(_) => {
                    self.guard.stop_tool(id, ToolStop::Kill).await?;
                    return Ok(ToolExit::TimedOut);
                }
            },
        };
        Ok(match ended {
            Exit::Code(code) => ToolExit::Code(code),
            Exit::Signal(signal) => ToolExit::Signal(signal),
        })
    }
}

/// Derives the state of the server process from a guard status.
pub fn server_process(status: &Status) -> Result<ServerProcess, SupervisorError> {
    if !status.foreign.is_empty() {
        let pids: Vec<String> = status.foreign.iter().map(ToString::to_string).collect();
        let pids = pids.join(", ");
        return Err(SupervisorError(format!(
            "a PostgreSQL server not started by clusterd is running in the data directory \
             (PIDs {pids})"
        )));
    }
    // The next start waits for the teardown to finish.
    if status.set.as_ref().is_some_and(|set| set.is_spent) {
        return Ok(ServerProcess::None);
    }
    if let Some(why) = &status.killing {
        return Ok(ServerProcess::Ending { why: why.clone() });
    }
    match &status.set {
        Some(set) => match &set.postmaster {
            Some(postmaster) => Ok(ServerProcess::Running {
                pid: postmaster.pid,
                for_ms: status.now_ns.saturating_sub(set.started_ns) / 1_000_000,
            }),
            None => Ok(ServerProcess::Ending {
                why: "the postmaster has exited, but child processes remain".to_owned(),
            }),
        },
        None => match &status.not_verified {
            Some(why) => Err(SupervisorError(why.clone())),
            None => Ok(ServerProcess::None),
        },
    }
}

fn age_of(status: &Status) -> Duration {
    Duration::from_nanos(boottime_ns().saturating_sub(status.now_ns))
}

#[async_trait]
impl Supervisor for GuardSupervisor {
    async fn start_postmaster(
        &self,
        program: Program,
        data_dir: PathBuf,
        lease: Option<FirstDeadline>,
    ) -> Result<i32, SupervisorError> {
        let meta = data_dir
            .metadata()
            .map_err(|error| SupervisorError(error.to_string()))?;
        let request = StartPostmaster {
            program: program.program,
            args: program.args,
            env: program.env,
            data_dir_dev: meta.dev(),
            data_dir_ino: meta.ino(),
            data_dir,
            output: program.output,
        };
        self.wait_for_teardown().await?;
        let (_, postmaster) = match lease {
            None => self.guard.start_postmaster(request).await?,
            Some(lease) => self.guard.start_primary(request, lease).await?,
        };
        Ok(postmaster.pid)
    }

    async fn stop(&self, mode: StopMode) -> Result<(), SupervisorError> {
        let mode = match mode {
            StopMode::Fast => GuardStop::Fast,
            StopMode::Immediate => GuardStop::Immediate,
        };
        Ok(self.guard.stop(self.set_id().await?, mode).await?)
    }

    async fn reload(&self) -> Result<(), SupervisorError> {
        Ok(self.guard.reload(self.set_id().await?).await?)
    }

    async fn promote(&self, epoch: u64) -> Result<(), SupervisorError> {
        Ok(self.guard.promote(self.set_id().await?, epoch).await?)
    }

    async fn raise_priority(&self, pid: i32) {
        let Ok(set_id) = self.set_id().await else {
            return;
        };
        let guard = self.guard.clone();
        // Do not wait for the reply: an older guard that outlives an upgrade does not know this
        // request, and its rejection carries no request id.
        tokio::spawn(async move {
            if let Err(error) = guard.raise_priority(set_id, pid).await {
                tracing::debug!(pid, %error, "could not raise the priority of a PostgreSQL process");
            }
        });
    }

    async fn refuse_connections(&self) -> Result<bool, SupervisorError> {
        let changed = self.change_sockets(
            |it| it.can_refuse_connections,
            |set_id| Request::RefuseConnections { set_id },
        );
        changed.await?.ok_or_else(|| {
            let text = "this needs Linux 5.6, and a guard of this release that runs as root";
            SupervisorError(text.to_owned())
        })
    }

    async fn hold_connections(&self, admitted: &[IpNet]) -> Result<bool, SupervisorError> {
        let network = |it: &IpNet| Network {
            octets: match it.addr() {
                IpAddr::V4(address) => address.octets().to_vec(),
                IpAddr::V6(address) => address.octets().to_vec(),
            },
            prefix: it.prefix_len(),
        };
        let admitted = admitted.iter().map(network).collect();
        let request = |set_id| Request::HoldConnections { set_id, admitted };
        let changed = self.change_sockets(|it| it.can_hold_connections, request);
        let unsupported = || SupervisorError("this needs a guard of this release".to_owned());
        changed.await?.ok_or_else(unsupported)
    }

    async fn accept_connections(&self) -> Result<(), SupervisorError> {
        let is_supported = |it: &Hello| it.can_refuse_connections || it.can_hold_connections;
        let changed =
            self.change_sockets(is_supported, |set_id| Request::AcceptConnections { set_id });
        changed.await.map(drop)
    }

    async fn kill(&self, reason: &str) -> Result<(), SupervisorError> {
        self.guard.with_limit(KILL_LIMIT).kill(reason).await?;
        Ok(())
    }

    async fn status(&self) -> Result<ServerProcess, SupervisorError> {
        server_process(&self.fresh_status().await?)
    }

    async fn run_tool(
        &self,
        program: Program,
        limit: Option<Duration>,
    ) -> Result<ToolExit, SupervisorError> {
        let request = RunTool {
            program: program.program,
            args: program.args,
            env: program.env,
            output: program.output,
        };
        self.wait_for_teardown().await?;
        let id = self.guard.run_tool(request).await?;
        self.wait_for_tool(id, limit).await
    }

    async fn kill_tools(&self) -> Result<(), SupervisorError> {
        loop {
            let tools = self.guard.status().await?.tools;
            let running = tools
                .iter()
                .filter(|tool| tool.ended.is_none())
                .map(|tool| tool.id);
            let running: Vec<u64> = running.collect();
            if running.is_empty() {
                return Ok(());
            }
            for id in running {
                self.guard.stop_tool(id, ToolStop::Kill).await?;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}
