//! Adds, removes and replaces members. Each operation returns a description for the operator.

use cluster_core::base::lease::BootTime;
use cluster_core::cluster::conflicts::{Start, obstacle};
use cluster_core::{Command, MemberKind, MemberName};

use crate::api::error::OpError;
use crate::api::handle::ClusterHandle;
use crate::features::status::topology;

/// Adds a member. If `peer` is empty, the address and kind come from its join request.
pub(crate) async fn add(
    cluster: &ClusterHandle,
    member: MemberName,
    peer: String,
    is_witness: bool,
    by: String,
    dry_run: bool,
) -> Result<String, OpError> {
    let local_status = &*cluster.local_status();
    if local_status.state.identity.is_none() {
        // On `UNAVAILABLE` the client tries the next member.
        let message = format!("{} is not a member of any cluster", local_status.me);
        return Err(OpError::Unavailable(message));
    }
    let joiner = local_status
        .joiners
        .iter()
        .find(|joiner| joiner.name == member);
    let (peer, kind) = match joiner {
        _ if !peer.is_empty() && is_witness => (peer, MemberKind::Witness),
        _ if !peer.is_empty() => (peer, MemberKind::Database),
        Some(joiner) => (joiner.peer.clone(), joiner.kind),
        None => {
            return Err(OpError::Refused(format!(
                "{member} has not sent a join request to {}; start clusterd on {member} with \
                 the existing members and {member} listed in its configuration file, or give \
                 its address with --peer",
                local_status.me
            )));
        }
    };
    check_peer_address(&peer)?;
    let voters = local_status.raft.voters.len() + 1;
    let text = format!(
        "{member} joins from {peer}; the cluster then has {voters} voters and tolerates \
         the loss of {}.\nOnce clusterd runs there, follow it with `clusterctl wait --healthy`.",
        (voters - 1) / 2
    );
    let command = Command::AddMember {
        member,
        kind,
        peer,
        by,
    };
    cluster.change(command, dry_run).await?;
    Ok(text)
}

/// Removes a member that is no longer running.
pub(crate) async fn remove(
    cluster: &ClusterHandle,
    now: BootTime,
    member: MemberName,
    force: bool,
    by: String,
    dry_run: bool,
) -> Result<String, OpError> {
    let local_status = &*cluster.local_status();
    let all = topology::members(local_status, now);
    let mut reports = all.iter().filter_map(|facts| facts.report);
    if !force && reports.any(|it| it.health.backups.wal_holders.contains(&member)) {
        return Err(OpError::Refused(format!(
            "{member} may have the last copy of unarchived WAL; repair archiving and let it \
             archive that first, or accept a gap in the archive with --force"
        )));
    }
    if all
        .iter()
        .any(|facts| *facts.name == member && facts.is_fresh)
    {
        // The operator should not stop a member whose removal would then be refused.
        let open = obstacle(&local_status.state, Start::MemberRemoval, Some(&member));
        return Err(OpError::Refused(open.unwrap_or_else(|| {
            format!(
                "{member} is still running; stop it on its host first (`clusterctl local leave`, \
                 then `systemctl disable --now clusterd clusterd-guard`)"
            )
        })));
    }
    let voters = all.len().saturating_sub(1);
    let text = format!(
        "{member} is removed; the cluster then has {voters} voters and tolerates the loss \
         of {}",
        voters.saturating_sub(1) / 2
    );
    let command = Command::RemoveMember { member, force, by };
    cluster.change(command, dry_run).await?;
    Ok(text)
}

/// Lets a member rejoin with an empty store. If `peer` is empty, it keeps its address.
pub(crate) async fn replace(
    cluster: &ClusterHandle,
    now: BootTime,
    member: MemberName,
    peer: String,
    by: String,
    dry_run: bool,
) -> Result<String, OpError> {
    let local_status = &*cluster.local_status();
    let existing = local_status.state.members.get(&member);
    let peer = match existing {
        Some(existing) if peer.is_empty() => existing.addresses.peer.clone(),
        Some(_) | None => peer,
    };
    if let Some(existing) = existing {
        check_peer_address(&peer)?;
        let node =
            local_status.with_view(now, |view| view.fresh(&member).map(|report| report.node));
        // A host that was just wiped still has a fresh report from before the wipe.
        let mut joiners = local_status.joiners.iter();
        let is_wiped =
            joiners.any(|joiner| joiner.name == member && joiner.peer == existing.addresses.peer);
        if node == Some(existing.node)
            && !is_wiped
            && crate::features::membership::absent::reports_again(cluster, &member, now).await
        {
            return Err(OpError::Refused(format!(
                "{member} is running with its Raft store intact. To re-clone its data, run `clusterctl reinit \
                 {member}`; to replace the host, stop clusterd there first"
            )));
        }
    }
    let text = if dry_run {
        format!("The name {member} would be reserved for a new, empty host at {peer}")
    } else {
        let is_witness = existing.is_some_and(|it| it.kind == MemberKind::Witness);
        let witness = if is_witness { " --witness" } else { "" };
        format!(
            "The name {member} is reserved for a new, empty host at {peer}.\n\
             Run `clusterctl invite` here, then `clusterctl join --name {member}{witness}` \
             on that host.\nIf clusterd already waits there, it joins by itself."
        )
    };
    let command = Command::ReplaceMember { member, peer, by };
    cluster.change(command, dry_run).await?;
    Ok(text)
}

fn check_peer_address(peer: &str) -> Result<(), OpError> {
    match topology::host_and_port(peer) {
        Some(_) => Ok(()),
        None => Err(OpError::invalid(format!(
            "peer: invalid address `{peer}`, expected host:port"
        ))),
    }
}
