//! Changes the role of this site: switchover, demotion, promotion, and the return of a lost site.
//!
//! An operation is planned first, which is all that a dry run does, and then submitted. The leader
//! takes a demotion through its stages.

use std::time::Duration;

use cluster_core::base::lease::BootTime;
use cluster_core::base::remote_primary::RemotePrimary;
use cluster_core::cluster::feature_version::OLDEST;
use cluster_core::features::sites::commands::SiteCommand;
use cluster_core::features::sites::diverged::lacks_space;
use cluster_core::features::sites::leader::probed_obstacle;
use cluster_core::features::sites::role_change::{self, Progress};
use cluster_core::features::sites::state::Contact;
use cluster_core::{ClusterState, ClusterView, Command, RequestId, Settings, SettingsChange};
use tokio::time::Instant;

use crate::api::error::OpError;
use crate::api::handle::ClusterHandle;
use crate::fencing::lease::LeaseView;
use crate::peer::messages::ProposeError;
use crate::reconcile::local_status::ValidateSettings;

/// An operation that has passed the checks that precede its proposal.
#[derive(Clone, Debug)]
pub(crate) struct RolePlan {
    command: Command,
    /// The demotion that the operation begins or aborts.
    pub demotion: Option<RequestId>,
    /// What changes.
    pub changes: Vec<String>,
    /// What the operator should confirm.
    pub warnings: Vec<String>,
    /// Additional information for the operator.
    pub notes: Vec<String>,
    /// A condition that the leader would wait for. It fails a dry run.
    obstacle: Option<String>,
    /// The servers that this site follows after a demotion that checks them.
    target: Option<RemotePrimary>,
}

impl RolePlan {
    fn new(command: SiteCommand) -> RolePlan {
        RolePlan {
            command: Command::Site(Box::new(command)),
            demotion: None,
            changes: Vec::new(),
            warnings: Vec::new(),
            notes: Vec::new(),
            obstacle: None,
            target: None,
        }
    }

    /// Checks that the command would be accepted.
    pub(crate) fn check(&self, cluster: &ClusterHandle) -> Result<(), OpError> {
        let applied = cluster.dry_run(self.command.clone());
        applied.map_err(ProposeError::Rejected)?;
        Ok(())
    }

    /// For a dry run, connects from this member to the target of a demotion. An unpaired cluster
    /// depends on that connection. A paired one needs it only to follow the other site afterwards,
    /// so a failure is returned as a warning.
    pub(crate) async fn contact_target(
        &self,
        cluster: &ClusterHandle,
        prober: &dyn ValidateSettings,
        lease: &dyn LeaseView,
    ) -> Result<Option<String>, OpError> {
        let Some(target) = &self.target else {
            return Ok(None);
        };
        let probe = prober.probe_source(target).await;
        let status = cluster.local_status();
        if status.state.site.pairing.is_some() {
            let (me, cause) = (&status.me, probe.and_then(|probe| probe.error));
            return Ok(cause.map(|cause| {
                format!("this site may be unable to follow the other one; {me} cannot connect to {cause}")
            }));
        }
        let Some(probe) = probe else {
            let text = "this member has no PostgreSQL with which to contact the other cluster";
            return Err(OpError::Unavailable(text.to_owned()));
        };
        match status.with_view(lease.now(), |view| probed_obstacle(view, &probe)) {
            Some(obstacle) => Err(OpError::Refused(obstacle)),
            None => Ok(None),
        }
    }

    /// Proposes the operation, or with `dry_run` only checks whether it could be carried out now.
    pub(crate) async fn submit(
        &self,
        cluster: &ClusterHandle,
        dry_run: bool,
    ) -> Result<(), OpError> {
        cluster.change(self.command.clone(), dry_run).await?;
        match &self.obstacle {
            Some(obstacle) if dry_run => Err(OpError::Refused(obstacle.clone())),
            Some(_) | None => Ok(()),
        }
    }
}

/// Plans a switchover to the paired site.
pub(crate) fn switchover(view: &ClusterView, id: RequestId, by: &str) -> Result<RolePlan, OpError> {
    let to = match repeated(view.state, &id) {
        Some(to) => to,
        None => role_change::switchover_target(view.state).map_err(OpError::Refused)?,
    };
    let mut plan = begin(view, id, to, true, by)?;
    let text =
        "writes stop at this site and resume at the other one; all clients must reconnect there";
    plan.warnings.insert(0, text.to_owned());
    Ok(plan)
}

/// Plans a demotion that fails unless the other cluster has all WAL or is already a primary.
pub(crate) fn demotion(
    view: &ClusterView,
    id: RequestId,
    to: &RemotePrimary,
    by: &str,
) -> Result<RolePlan, OpError> {
    let state = view.state;
    if state.system_identifier.is_none() {
        return forced_demotion(view, to, by);
    }
    let to = match repeated(state, &id) {
        Some(to) => to,
        None => checked_target(state, to)?,
    };
    let mut plan = begin(view, id, to.clone(), false, by)?;
    let mut warning =
        format!("standby_cluster: the primary is demoted and writes stop; all members follow {to}");
    if state.site.pairing.is_none() {
        warning.push_str(
            "; if that is already a primary, local commits that never reached it are lost",
        );
    }
    plan.warnings.insert(0, warning);
    Ok(plan)
}

/// Plans a demotion that does not check the other cluster.
pub(crate) fn forced_demotion(
    view: &ClusterView,
    to: &RemotePrimary,
    by: &str,
) -> Result<RolePlan, OpError> {
    let (state, by) = (view.state, by.to_owned());
    let to = checked_target(state, to)?;
    let next = following(state, &to);
    let mut plan = RolePlan::new(SiteCommand::ForceDemotion {
        to: to.clone(),
        by: by.clone(),
    });
    if state.system_identifier.is_none() {
        let change = SettingsChange {
            standby_cluster: Some(Some(to)),
            ..SettingsChange::default()
        };
        plan.command = Command::ChangeSettings {
            change: Box::new(change),
            expected: Some(state.settings_revision()),
            by,
        };
    }
    plan.changes = state.settings.differences(&next);
    plan.warnings = state.settings.durability_warnings(&next);
    Ok(plan)
}

/// The target of the latest demotion, if the client has repeated its request.
fn repeated(state: &ClusterState, id: &RequestId) -> Option<RemotePrimary> {
    let demotion = state.site.demotion.as_ref()?;
    (demotion.id == *id).then(|| demotion.to.clone())
}

fn checked_target(state: &ClusterState, to: &RemotePrimary) -> Result<RemotePrimary, OpError> {
    if let Some(source) = &state.settings.standby_cluster {
        let text = format!("this is already a standby cluster of {source}");
        return Err(OpError::Refused(text));
    }
    let to = role_change::demotion_target(state, to).map_err(OpError::Refused)?;
    let problems = following(state, &to).problems_among(&state.kinds());
    if problems.is_empty() {
        Ok(to)
    } else {
        Err(OpError::Invalid(problems))
    }
}

/// The settings of this cluster once it follows `to`.
fn following(state: &ClusterState, to: &RemotePrimary) -> Settings {
    let mut next = state.settings.clone();
    next.standby_cluster = Some(to.clone());
    if let Some(pairing) = &state.site.pairing {
        next.slots.remove(&pairing.slot);
    }
    next
}

fn begin(
    view: &ClusterView,
    id: RequestId,
    to: RemotePrimary,
    is_switchover: bool,
    by: &str,
) -> Result<RolePlan, OpError> {
    let state = view.state;
    let obstacle = role_change::target_obstacle(view).filter(|_| repeated(state, &id).is_none());
    let is_worth_waiting = match view.site.contact {
        Contact::Unknown => true,
        Contact::Unreachable => false,
        Contact::Report(other) => !other.is_older_than(OLDEST),
    };
    if let (Some(obstacle), false) = (&obstacle, is_worth_waiting) {
        return Err(OpError::Refused(obstacle.clone()));
    }
    let text = "this site stays active unless the other one has its final WAL position";
    let mut notes = vec![text.to_owned()];
    if let Some(other) = view.site.other() {
        notes.push(match other.lag {
            Some(lag) => format!("the other site is {} bytes behind", lag.bytes),
            None => "the lag of the other site is unknown".to_owned(),
        });
    }
    let changes = state.settings.differences(&following(state, &to));
    let command = SiteCommand::BeginDemotion {
        id: id.clone(),
        to: to.clone(),
        is_switchover,
        by: by.to_owned(),
    };
    Ok(RolePlan {
        demotion: Some(id),
        changes,
        warnings: role_change::application_warnings(view),
        notes,
        obstacle,
        target: Some(to),
        ..RolePlan::new(command)
    })
}

/// Plans the promotion of this paired site without the consent of the other.
pub(crate) fn promotion(view: &ClusterView, id: RequestId, by: &str) -> RolePlan {
    let required = role_change::required_end(view);
    let note = required.map(|end| format!("the new primary must have all WAL up to {end}"));
    let by = by.to_owned();
    RolePlan {
        warnings: role_change::promotion_warnings(view),
        notes: note.into_iter().collect(),
        ..RolePlan::new(SiteCommand::Promote { id, required, by })
    }
}

/// Plans the abort of the demotion `id`, or of the one in progress if `id` is empty.
pub(crate) fn abort(view: &ClusterView, id: &str, by: &str) -> Result<RolePlan, OpError> {
    let open = view.state.site.open_demotion();
    let Some(demotion) = open.filter(|demotion| id.is_empty() || demotion.id.0 == id) else {
        let text = "no site switchover or demotion is in progress";
        return Err(OpError::NotFound(text.to_owned()));
    };
    let (id, cause) = (demotion.id.clone(), format!("cancelled by {by}"));
    let warning = format!(
        "the demotion requested by {} is aborted, unless the other site has already taken over",
        demotion.by
    );
    Ok(RolePlan {
        demotion: Some(id.clone()),
        changes: vec!["this site stays active, or becomes active again".to_owned()],
        warnings: vec![warning],
        notes: vec![format!("now: {}", role_change::progress(view, &id).text())],
        ..RolePlan::new(SiteCommand::AbortDemotion { id, cause })
    })
}

/// Plans to let this site accept writes without asking the paired one.
pub(crate) fn confirm_active(view: &ClusterView, by: &str) -> Result<RolePlan, OpError> {
    if view.site.other().is_some() {
        let text =
            "the other site is reachable, so no confirmation is needed (see `clusterctl explain`)";
        return Err(OpError::Refused(text.to_owned()));
    }
    let warning =
        "verify that the other site was not promoted, or both will accept writes (split-brain)";
    Ok(RolePlan {
        changes: vec!["this site chooses a primary without asking the other one".to_owned()],
        warnings: vec![warning.to_owned()],
        ..RolePlan::new(SiteCommand::ConfirmActive { by: by.to_owned() })
    })
}

/// A copy of diverged data on a member.
pub(crate) struct KeptDirectory {
    pub member: String,
    pub path: String,
    pub kept_unix_ms: u64,
}

/// Returns the copies of diverged data on the reachable members, and the unreachable members.
pub(crate) fn diverged(view: &ClusterView) -> (Vec<KeptDirectory>, Vec<String>) {
    let (mut directories, mut unreachable) = (Vec::new(), Vec::new());
    for (name, _) in view.state.databases() {
        let Some(report) = view.fresh(name) else {
            unreachable.push(name.to_string());
            continue;
        };
        let copies = report.health.sites.diverged_copies.iter();
        directories.extend(copies.map(|copy| KeptDirectory {
            member: name.to_string(),
            path: copy.path.clone(),
            kept_unix_ms: copy.at_unix_ms,
        }));
    }
    (directories, unreachable)
}

/// Plans the removal of all copies of diverged data.
pub(crate) fn discard(view: &ClusterView, by: &str) -> Result<RolePlan, OpError> {
    let (directories, unreachable) = diverged(view);
    let mut without_space = Vec::new();
    for (name, _) in view.state.databases() {
        if view
            .fresh(name)
            .is_some_and(|report| lacks_space(&report.health))
        {
            without_space.push(name);
        }
    }
    let awaits_upgrade = view.state.upgrade_awaits_discard();
    if directories.is_empty() && without_space.is_empty() && !awaits_upgrade {
        return Err(OpError::NotFound(if unreachable.is_empty() {
            "no member keeps a copy of diverged data".to_owned()
        } else {
            let members = unreachable.join(", ");
            format!("no reachable member keeps a copy of diverged data (unreachable: {members})")
        }));
    }
    let mut plan = RolePlan::new(SiteCommand::DiscardDiverged { by: by.to_owned() });
    for directory in directories {
        let (path, member) = (directory.path, directory.member);
        plan.changes.push(format!("remove {path} on {member}"));
    }
    if awaits_upgrade {
        let text = "replace the data of every member by a clone of the upgraded database";
        plan.changes.push(text.to_owned());
    }
    for name in without_space {
        let text = format!("overwrite the diverged data directory of {name} without a copy");
        plan.changes.push(text);
    }
    let text = "commits that exist only in these directories are lost permanently";
    plan.warnings.push(text.to_owned());
    for member in unreachable {
        let text =
            format!("{member} is unreachable; if it keeps a copy, it removes it when it returns");
        plan.warnings.push(text);
    }
    Ok(plan)
}

/// Waits at most `limit` for the outcome of a demotion, and returns its latest state.
pub(crate) async fn wait(
    cluster: &ClusterHandle,
    lease: &dyn LeaseView,
    id: &RequestId,
    limit: Duration,
) -> Progress {
    let deadline = Instant::now() + limit;
    let mut updates = cluster.subscribe();
    loop {
        updates.mark_unchanged();
        let progress = progress(cluster, lease.now(), id);
        if progress.is_final() {
            return progress;
        }
        let changed = tokio::time::timeout_at(deadline, updates.changed()).await;
        if !matches!(changed, Ok(Ok(()))) || Instant::now() >= deadline {
            return progress;
        }
    }
}

/// The state of a demotion in this member's view.
pub(crate) fn progress(cluster: &ClusterHandle, now: BootTime, id: &RequestId) -> Progress {
    let local_status = cluster.local_status();
    local_status.with_view(now, |view| role_change::progress(view, id))
}
