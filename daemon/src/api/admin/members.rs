//! Who is a member: what was asked for, checked against what the answering member knows, as a command. Pure.

use cluster_core::change::Command;
use cluster_core::model::MemberKind;
use cluster_core::model::lease::Moment;
use cluster_proto::v1;
use tonic::Status;

use super::{invalid, topology};
use crate::board::Board;
use crate::wire;

/// A change of the members, and what it means.
pub(super) struct Wanted {
    pub command: Command,
    pub text: String,
    pub dry_run: bool,
}

pub(super) fn add(board: &Board, asked: v1::AddMemberRequest) -> Result<Wanted, Status> {
    let member = wire::member_name("member", &asked.member).map_err(invalid)?;
    if board.state.identity.is_none() {
        // Whoever asks goes on to the next member.
        let why = format!("{} belongs to no cluster itself", board.me);
        return Err(Status::unavailable(why));
    }
    let joiner = board.joiners.iter().find(|it| it.name == member);
    let (peer, kind) = match joiner {
        _ if !asked.peer.is_empty() && asked.is_witness => (asked.peer, MemberKind::Witness),
        _ if !asked.peer.is_empty() => (asked.peer, MemberKind::Database),
        Some(joiner) => (joiner.peer.clone(), joiner.kind),
        None => {
            return Err(Status::failed_precondition(format!(
                "{member} has not asked {} to be let in: start clusterd there, with this cluster's members and \
                 itself in the list of its config file, or name its address with --peer",
                board.me
            )));
        }
    };
    check(&peer)?;
    let votes = board.raft.voters.len() + 1;
    Ok(Wanted {
        text: format!(
            "{member} joins from {peer}; {votes} voters then, of which {} may be lost",
            (votes - 1) / 2
        ),
        command: Command::AddMember {
            member,
            kind,
            peer,
            by: asked.by,
        },
        dry_run: asked.dry_run,
    })
}

pub(super) fn remove(
    board: &Board,
    now: Moment,
    asked: v1::RemoveMemberRequest,
) -> Result<Wanted, Status> {
    let member = wire::member_name("member", &asked.member).map_err(invalid)?;
    let all = topology::members(board, now);
    if all.iter().any(|it| *it.name == member && it.is_fresh) {
        return Err(Status::failed_precondition(format!(
            "{member} is alive: end it first, on its host (`clusterctl local leave`, then `systemctl disable --now \
             clusterd clusterd-guard`)"
        )));
    }
    let votes = all.len().saturating_sub(1);
    Ok(Wanted {
        text: format!(
            "{member} is forgotten; {votes} voters are left, of which {} may be lost",
            votes.saturating_sub(1) / 2
        ),
        command: Command::RemoveMember {
            member,
            force: asked.force,
            by: asked.by,
        },
        dry_run: asked.dry_run,
    })
}

pub(super) fn replace(
    board: &Board,
    now: Moment,
    asked: v1::ReplaceMemberRequest,
) -> Result<Wanted, Status> {
    let member = wire::member_name("member", &asked.member).map_err(invalid)?;
    let known = board.state.members.get(&member);
    let peer = match known {
        Some(known) if asked.peer.is_empty() => known.addresses.peer.clone(),
        Some(_) | None => asked.peer,
    };
    if let Some(known) = known {
        check(&peer)?;
        let node = board.look(now, |view| view.fresh(&member).map(|report| report.node));
        // The last report of a host that was wiped a moment ago is still fresh.
        let mut joiners = board.joiners.iter();
        let is_wiped =
            joiners.any(|joiner| joiner.name == member && joiner.peer == known.addresses.peer);
        if node == Some(known.node) && !is_wiped {
            return Err(Status::failed_precondition(format!(
                "{member} is running with its Raft store intact. To re-clone its data, run `clusterctl reinit \
                 {member}`; to replace the host, stop clusterd there first"
            )));
        }
    }
    Ok(Wanted {
        text: format!("{member} may join under a new id from {peer} with an empty store"),
        command: Command::ReplaceMember {
            member,
            peer,
            by: asked.by,
        },
        dry_run: asked.dry_run,
    })
}

fn check(peer: &str) -> Result<(), Status> {
    match topology::host_and_port(peer) {
        Some(_) => Ok(()),
        None => Err(Status::invalid_argument(format!(
            "peer: `{peer}` is no host:port"
        ))),
    }
}
