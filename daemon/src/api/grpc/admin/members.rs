//! Validates membership requests against the local status and turns them into commands.

use cluster_core::change::Command;
use cluster_core::model::MemberKind;
use cluster_core::model::cluster::lease::BootTime;
use cluster_proto::v1;
use tonic::Status;

use super::{invalid, topology};
use crate::peer::wire;
use crate::status::model::LocalStatus;

/// A membership command and the description returned to the client.
pub(super) struct MembershipChange {
    pub command: Command,
    pub text: String,
    pub dry_run: bool,
}

pub(super) fn add(
    local_status: &LocalStatus,
    params: v1::AddMemberRequest,
) -> Result<MembershipChange, Status> {
    let member = wire::member_name("member", &params.member).map_err(invalid)?;
    if local_status.state.identity.is_none() {
        // On `UNAVAILABLE` the client tries the next member.
        let message = format!("{} is not a member of any cluster", local_status.me);
        return Err(Status::unavailable(message));
    }
    let joiner = local_status
        .joiners
        .iter()
        .find(|joiner| joiner.name == member);
    let (peer, kind) = match joiner {
        _ if !params.peer.is_empty() && params.is_witness => (params.peer, MemberKind::Witness),
        _ if !params.peer.is_empty() => (params.peer, MemberKind::Database),
        Some(joiner) => (joiner.peer.clone(), joiner.kind),
        None => {
            return Err(Status::failed_precondition(format!(
                "{member} has not sent a join request to {}; start clusterd on {member} with \
                 the existing members and {member} listed in its configuration file, or give \
                 its address with --peer",
                local_status.me
            )));
        }
    };
    check_peer_address(&peer)?;
    let voters = local_status.raft.voters.len() + 1;
    Ok(MembershipChange {
        text: format!(
            "{member} joins from {peer}; the cluster then has {voters} voters and tolerates \
             the loss of {}",
            (voters - 1) / 2
        ),
        command: Command::AddMember {
            member,
            kind,
            peer,
            by: params.by,
        },
        dry_run: params.dry_run,
    })
}

pub(super) fn remove(
    local_status: &LocalStatus,
    now: BootTime,
    params: v1::RemoveMemberRequest,
) -> Result<MembershipChange, Status> {
    let member = wire::member_name("member", &params.member).map_err(invalid)?;
    let all = topology::members(local_status, now);
    if all
        .iter()
        .any(|facts| *facts.name == member && facts.is_fresh)
    {
        return Err(Status::failed_precondition(format!(
            "{member} is still running; stop it on its host first (`clusterctl local leave`, \
             then `systemctl disable --now clusterd clusterd-guard`)"
        )));
    }
    let voters = all.len().saturating_sub(1);
    Ok(MembershipChange {
        text: format!(
            "{member} is removed; the cluster then has {voters} voters and tolerates the loss \
             of {}",
            voters.saturating_sub(1) / 2
        ),
        command: Command::RemoveMember {
            member,
            force: params.force,
            by: params.by,
        },
        dry_run: params.dry_run,
    })
}

pub(super) fn replace(
    local_status: &LocalStatus,
    now: BootTime,
    params: v1::ReplaceMemberRequest,
) -> Result<MembershipChange, Status> {
    let member = wire::member_name("member", &params.member).map_err(invalid)?;
    let existing = local_status.state.members.get(&member);
    let peer = match existing {
        Some(existing) if params.peer.is_empty() => existing.addresses.peer.clone(),
        Some(_) | None => params.peer,
    };
    if let Some(existing) = existing {
        check_peer_address(&peer)?;
        let node =
            local_status.with_view(now, |view| view.fresh(&member).map(|report| report.node));
        // A host that was just wiped still has a fresh report from before the wipe.
        let mut joiners = local_status.joiners.iter();
        let is_wiped =
            joiners.any(|joiner| joiner.name == member && joiner.peer == existing.addresses.peer);
        if node == Some(existing.node) && !is_wiped {
            return Err(Status::failed_precondition(format!(
                "{member} is running with its Raft store intact. To re-clone its data, run `clusterctl reinit \
                 {member}`; to replace the host, stop clusterd there first"
            )));
        }
    }
    Ok(MembershipChange {
        text: format!("{member} may join under a new id from {peer} with an empty store"),
        command: Command::ReplaceMember {
            member,
            peer,
            by: params.by,
        },
        dry_run: params.dry_run,
    })
}

fn check_peer_address(peer: &str) -> Result<(), Status> {
    match topology::host_and_port(peer) {
        Some(_) => Ok(()),
        None => Err(Status::invalid_argument(format!(
            "peer: invalid address `{peer}`, expected host:port"
        ))),
    }
}
