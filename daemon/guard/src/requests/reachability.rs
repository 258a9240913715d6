//! Handles the requests to refuse, hold or accept TCP connections.

use crate::guard::Guard;
use crate::listeners;
use crate::protocol::{Answer, Network, Refusal, RefusalCode};

use super::refuse;

impl Guard {
    /// A set that has a lease always accepts connections, because its standbys must attach.
    pub(super) fn refuse_connections(&mut self, set_id: u64) -> Result<Answer, Refusal> {
        let set = self.current_set(set_id)?;
        if let Some(armed) = set.armed {
            let message = format!("the process set is armed for epoch {}", armed.epoch);
            return refuse(RefusalCode::WrongEpoch, message);
        }
        let Some(postmaster) = set.postmaster else {
            return refuse(RefusalCode::NoPostmaster, "the postmaster has exited");
        };
        if !listeners::is_supported() {
            let message = "refusing connections needs Linux 5.6 and CAP_NET_RAW";
            return refuse(RefusalCode::SignalFailed, message);
        }
        let changed = listeners::set_reachable(postmaster.pid, false);
        // Without this permission, no socket can have been changed.
        let is_denied =
            |error: &std::io::Error| error.kind() == std::io::ErrorKind::PermissionDenied;
        set.may_refuse_connections |= !changed.as_ref().is_err_and(is_denied);
        if changed.is_ok() {
            self.waiting_room.turn_away();
        }
        match changed {
            Ok(0) => refuse(RefusalCode::NoPostmaster, "the postmaster is not listening"),
            Ok(_) => Ok(Answer::Acknowledged),
            Err(error) => socket_error(&error),
        }
    }

    pub(super) fn hold_connections(
        &mut self,
        set_id: u64,
        admitted: &[Network],
    ) -> Result<Answer, Refusal> {
        self.stop_refusing(set_id)?;
        let is_dying = self.killing.is_some();
        let Some(postmaster) = self.current_set(set_id)?.postmaster.filter(|_| !is_dying) else {
            return refuse(RefusalCode::NoPostmaster, "the postmaster has exited");
        };
        match self.waiting_room.open(postmaster.pid, admitted) {
            Ok(0) => refuse(RefusalCode::NoPostmaster, "the postmaster is not listening"),
            Ok(_) => Ok(Answer::Acknowledged),
            Err(error) => socket_error(&error),
        }
    }

    pub(super) fn accept_connections(&mut self, set_id: u64) -> Result<Answer, Refusal> {
        let answer = self.stop_refusing(set_id)?;
        self.waiting_room.close();
        Ok(answer)
    }

    pub(super) fn stop_refusing(&mut self, set_id: u64) -> Result<Answer, Refusal> {
        let set = self.current_set(set_id)?;
        if let Some(postmaster) = set.postmaster
            && set.may_refuse_connections
        {
            if let Err(error) = listeners::set_reachable(postmaster.pid, true) {
                return socket_error(&error);
            }
            set.may_refuse_connections = false;
        }
        Ok(Answer::Acknowledged)
    }
}

fn socket_error(error: &std::io::Error) -> Result<Answer, Refusal> {
    let message = format!("could not change the postmaster's sockets: {error}");
    refuse(RefusalCode::SignalFailed, message)
}
