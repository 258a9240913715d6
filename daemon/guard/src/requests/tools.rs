//! Handles requests to run, stop and acknowledge tools.

use rustix::process::Signal;

use crate::clock;
use crate::guard::Guard;
use crate::log_line;
use crate::protocol::{Answer, Refusal, RefusalCode, RunTool, ToolStatus, ToolStop};
use crate::sys::{self, ChildPlan};
use crate::tools;

use super::{refuse, send};

impl Guard {
    pub(super) fn run_tool(&mut self, request: RunTool) -> Result<Answer, Refusal> {
        if self.is_shutting_down() {
            return refuse(RefusalCode::Ending, "the guard is shutting down");
        }
        if self.tools.running().count() >= tools::MAX_RUNNING {
            let message = format!("{} tools are already running", tools::MAX_RUNNING);
            return refuse(RefusalCode::TooManyTools, message);
        }
        let id = self.fresh_id();
        let failed = |message: String| Refusal {
            code: RefusalCode::SpawnFailed,
            message,
        };
        let group = match &self.groups {
            Some(groups) => Some(
                groups
                    .for_tool(id)
                    .map_err(|error| failed(format!("{error}: {}", source_of(&error))))?,
            ),
            None => None,
        };
        let plan = ChildPlan::new(
            &request.program,
            &request.args,
            &request.env,
            &request.output,
            self.account_to_become(),
            Signal::TERM,
        );
        let procs = group.as_ref().map(crate::cgroup::Group::procs_file);
        let pid = plan
            .and_then(|plan| sys::start_child(&plan, procs))
            .map_err(|error| failed(format!("could not fork: {error}")))?;
        log_line!(
            "tool {id}: started {} as pid {pid}",
            request.program.display()
        );
        let started_ns = clock::boottime_ns();
        let status = ToolStatus {
            id,
            pid,
            program: request.program,
            started_ns,
            ended: None,
        };
        self.tools.add(status, group);
        Ok(Answer::ToolStarted { id, pid })
    }

    pub(super) fn stop_tool(&mut self, id: u64, how: ToolStop) -> Result<Answer, Refusal> {
        let Some(tool) = self.tools.find(id) else {
            return refuse(RefusalCode::NoSuchTool, format!("there is no tool {id}"));
        };
        let pid = tool.status.pid;
        if tool.is_reaped() {
            // Idempotent: the tool has already exited.
            return Ok(Answer::Signalled { pid });
        }
        match how {
            ToolStop::Terminate => send(pid, Signal::TERM)?,
            ToolStop::Kill => tool.kill_all(),
        }
        Ok(Answer::Signalled { pid })
    }

    pub(super) fn acknowledge_tool(&mut self, id: u64) -> Result<Answer, Refusal> {
        match self.tools.find(id) {
            Some(tool) if tool.status.ended.is_none() => {
                refuse(RefusalCode::ToolRuns, format!("tool {id} is still running"))
            }
            Some(_) | None => {
                self.tools.forget(id);
                Ok(Answer::Acknowledged)
            }
        }
    }
}

fn source_of(error: &dyn std::error::Error) -> String {
    error.source().map(ToString::to_string).unwrap_or_default()
}
