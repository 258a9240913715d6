//! Chooses this member's next snapshot step, as a pure function of the cluster state and the
//! directory listing.

use std::collections::BTreeMap;

use cluster_core::{ClusterState, MemberName, Snapshot, SnapshotId};

/// The inputs to `next`. The cluster state must be current.
#[derive(Clone, Copy, Debug)]
pub struct StepInputs<'a> {
    /// This member's name.
    pub me: &'a MemberName,
    /// The cluster state.
    pub state: &'a ClusterState,
    /// The snapshot that this process is taking.
    pub running: Option<&'a SnapshotId>,
    /// Names and sizes of the entries in the snapshot directory.
    pub files: &'a BTreeMap<String, u64>,
}

/// One step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Add this member's description to the snapshot.
    Describe(SnapshotId),
    /// Take the snapshot.
    Take(SnapshotId),
    /// Mark the snapshot as failed, with the reason.
    Fail(SnapshotId, String),
    /// Mark the snapshot's file as lost, with the reason.
    Lose(SnapshotId, String),
    /// Remove an obsolete file or directory.
    Remove(String),
}

/// Name of the marker file showing that a snapshot was started.
pub fn started_marker(id: &SnapshotId) -> String {
    format!("{id}.begun")
}

/// Name of a complete snapshot's file.
pub fn file(id: &SnapshotId) -> String {
    format!("{id}.tar")
}

/// Name of the directory that holds the copy until it is packed. Each snapshot has its own, because
/// a copy started by an earlier daemon may still be writing.
pub fn spool(id: &SnapshotId) -> String {
    format!("{id}.spool")
}

/// The next step, or `None` if there is nothing to do.
pub fn next(inputs: &StepInputs<'_>) -> Option<Step> {
    let open = inputs
        .state
        .snapshots
        .iter()
        .find(|(_, snapshot)| snapshot.is_open());
    let open_step = open.and_then(|(id, snapshot)| open_step(inputs, id, snapshot));
    open_step
        .or_else(|| lost(inputs))
        .or_else(|| left_over(inputs))
}

fn open_step(inputs: &StepInputs<'_>, id: &SnapshotId, snapshot: &Snapshot) -> Option<Step> {
    if snapshot.asked.contains(inputs.me) && !snapshot.parts.contains_key(inputs.me) {
        return Some(Step::Describe(id.clone()));
    }
    // The job of an earlier snapshot can outlast its failure. It holds the backup lock until it ends.
    if snapshot.backup_member != *inputs.me || inputs.running.is_some() {
        return None;
    }
    Some(if inputs.files.contains_key(&started_marker(id)) {
        let why = format!(
            "clusterd on {} stopped while taking the snapshot",
            inputs.me
        );
        Step::Fail(id.clone(), why)
    } else {
        Step::Take(id.clone())
    })
}

/// Finds a snapshot whose file on this member is missing or has the wrong size.
fn lost(inputs: &StepInputs<'_>) -> Option<Step> {
    let own = inputs.state.snapshots.iter();
    let mut own = own.filter(|(_, snapshot)| snapshot.backup_member == *inputs.me);
    own.find_map(|(id, snapshot)| {
        let wanted = snapshot.file()?.bytes;
        let why = match inputs.files.get(&file(id)) {
            None => format!("its file is missing on {}", inputs.me),
            Some(found) if *found != wanted => {
                format!("its file on {} has {found} bytes, not {wanted}", inputs.me)
            }
            Some(_) => return None,
        };
        Some(Step::Lose(id.clone(), why))
    })
}

fn left_over(inputs: &StepInputs<'_>) -> Option<Step> {
    let is_needed = |name: &String| {
        let (id, extension) = name.split_once('.').unwrap_or((name, ""));
        let Ok(id) = id.parse::<SnapshotId>() else {
            // Not a snapshot file.
            return true;
        };
        if inputs.running == Some(&id) {
            return true;
        }
        let Some(snapshot) = inputs.state.snapshots.get(&id) else {
            return false;
        };
        let is_own = snapshot.backup_member == *inputs.me;
        is_own && (snapshot.is_open() || extension == "tar" && snapshot.file().is_some())
    };
    let mut files = inputs.files.keys();
    let name = files.find(|name| !is_needed(name))?;
    Some(Step::Remove(name.clone()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use cluster_core::features::snapshots::state::{MemberPart, SnapshotFile, Stage};
    use cluster_core::{Addresses, Epoch, Lsn, MemberKind, NodeId, TimelineId};

    use super::*;

    fn id() -> SnapshotId {
        SnapshotId::from_random(1)
    }

    fn name(text: &str) -> MemberName {
        text.parse().expect("a name")
    }

    fn state(stage: Stage, parts: &[&str]) -> ClusterState {
        let part = MemberPart {
            node: NodeId(1),
            kind: MemberKind::Database,
            incarnation: None,
            postgres: String::new(),
            timeline: None,
            lsn: None,
            version: String::new(),
            server_version: None,
            addresses: Addresses::default(),
            repository: None,
        };
        let snapshot = Snapshot {
            by: String::new(),
            at_unix_ms: 0,
            index: 1,
            backup_member: name("b"),
            epoch: Epoch(1),
            recipients: Vec::new(),
            asked: BTreeSet::from([name("a"), name("b")]),
            parts: parts
                .iter()
                .map(|member| (name(member), part.clone()))
                .collect(),
            stage,
        };
        ClusterState {
            snapshots: BTreeMap::from([(id(), snapshot)]),
            ..ClusterState::default()
        }
    }

    fn ask(me: &str, state: &ClusterState, files: &[(String, u64)], runs: bool) -> Option<Step> {
        next(&StepInputs {
            me: &name(me),
            state,
            running: runs.then(id).as_ref(),
            files: &files.iter().cloned().collect(),
        })
    }

    #[test]
    fn every_member_adds_its_part_and_one_takes_the_snapshot_once() {
        let fresh = state(Stage::Processing, &[]);
        assert_eq!(ask("a", &fresh, &[], false), Some(Step::Describe(id())));
        assert_eq!(ask("b", &fresh, &[], false), Some(Step::Describe(id())));
        assert_eq!(ask("newcomer", &fresh, &[], false), None);
        let described = state(Stage::Processing, &["a", "b"]);
        assert_eq!(ask("a", &described, &[], false), None);
        assert_eq!(ask("b", &described, &[], false), Some(Step::Take(id())));
        let files = [(started_marker(&id()), 0)];
        assert_eq!(ask("b", &described, &files, true), None);
        let failed_step = ask("b", &described, &files, false);
        std::assert_matches!(failed_step, Some(Step::Fail(..)));
    }

    #[test]
    fn snapshot_waits_for_the_job_of_an_earlier_one() {
        let earlier = SnapshotId::from_random(2);
        let inputs = StepInputs {
            me: &name("b"),
            state: &state(Stage::Processing, &["a", "b"]),
            running: Some(&earlier),
            files: &BTreeMap::from([(spool(&earlier), 0)]),
        };
        assert_eq!(next(&inputs), None);
        let ended = StepInputs {
            running: None,
            ..inputs
        };
        assert_eq!(next(&ended), Some(Step::Take(id())));
    }

    #[test]
    fn missing_file_is_reported_and_unneeded_file_is_removed() {
        let file_of = |bytes| SnapshotFile {
            bytes,
            sha256: String::new(),
            timeline: TimelineId(1),
            start: Lsn(1),
            end: Lsn(2),
            major: 15,
        };
        let whole = state(Stage::Completed(file_of(7)), &["b"]);
        let present = [(file(&id()), 7)];
        assert_eq!(ask("b", &whole, &present, false), None);
        assert_eq!(
            ask("a", &whole, &[], false),
            None,
            "only the backup member keeps the file"
        );
        for files in [vec![], vec![(file(&id()), 6)]] {
            let lost = ask("b", &whole, &files, false);
            assert!(matches!(lost, Some(Step::Lose(..))), "{files:?}: {lost:?}");
        }
        let part = format!("{}.tar.part", id());
        let failed = state(Stage::Failed { why: String::new() }, &["b"]);
        for left in [
            file(&id()),
            started_marker(&id()),
            spool(&id()),
            part.clone(),
        ] {
            let files = [(left.clone(), 7)];
            let step = ask("b", &failed, &files, false);
            assert_eq!(step, Some(Step::Remove(left.clone())));
            assert_eq!(ask("b", &failed, &files, true), None, "it is being written");
            let orphaned = ask("b", &ClusterState::default(), &files, false);
            assert_eq!(orphaned, Some(Step::Remove(left)));
        }
        let foreign = [("lost+found".to_owned(), 0), ("notes.txt".to_owned(), 7)];
        let step = ask("b", &failed, &foreign, false);
        assert_eq!(step, None, "unrelated files are left alone");
    }
}
