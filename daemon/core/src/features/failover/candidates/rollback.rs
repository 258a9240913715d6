//! Evidence that a data directory was rolled back, for example to a disk snapshot.

use crate::base::{Incarnation, Lsn, MemberName, SealReport};
use crate::cluster::view::ClusterView;

/// The highest flush mark that any member reports for an incarnation.
pub(crate) fn flush_mark(view: &ClusterView, incarnation: Incarnation) -> Option<Lsn> {
    let reports = view.reports.values();
    reports
        .filter_map(|seen| seen.report.health.flush_marks.of(incarnation))
        .max()
}

/// A position beyond `seal` that the same incarnation had flushed. Such a seal is void.
pub(crate) fn flushed_beyond(view: &ClusterView, seal: &SealReport) -> Option<Lsn> {
    let entry = view.state.ledger.writer(seal.timeline);
    let wrote_timeline = entry
        .is_some_and(|entry| entry.member == seal.member && entry.incarnation == seal.incarnation);
    // A primary sends only WAL that it has flushed.
    let seals = view.reports.values();
    let sent = seals
        .filter_map(|seen| seen.report.seal.as_ref())
        .filter(|other| wrote_timeline && other.timeline == seal.timeline)
        .map(|other| other.end)
        .max();
    let known = sent.max(flush_mark(view, seal.incarnation));
    known.filter(|known| *known > seal.end)
}

/// Members whose flush marks a new leader still waits for. After a power loss, a rolled-back member
/// could otherwise be elected and trust its own seal before any other report arrives.
pub(crate) fn awaited_reports(view: &ClusterView) -> Option<Vec<MemberName>> {
    let members = &view.state.members;
    let has_majority = view.reports.len() * 2 > members.len();
    (!has_majority && view.leading_for < view.fresh_within() * 4).then(|| {
        let silent = members.keys();
        let silent = silent.filter(|name| !view.reports.contains_key(*name));
        silent.cloned().collect()
    })
}
