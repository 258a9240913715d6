//! Which standbys have flushed a position.

use std::collections::BTreeMap;

use super::state::sync_standbys::SyncName;
use crate::base::postgres::Primary;
use crate::base::sync_quorum::has_flushed;
use crate::base::{Incarnation, Ledger, Lsn, MemberName, PostgresStatus, SyncQuorum};
use crate::cluster::report::ReceivedReport;

/// The members of the sync quorum that have flushed `x`, according to either their walsender on the
/// primary or their own report on the epoch's timeline. A position beyond the primary's flush LSN
/// indicates divergence and does not count.
pub fn confirmed_by(
    quorum: &SyncQuorum,
    x: Lsn,
    primary: &Primary,
    ledger: &Ledger,
    reports: &BTreeMap<MemberName, ReceivedReport>,
) -> BTreeMap<MemberName, Incarnation> {
    let timeline = ledger.of_epoch(quorum.epoch).map(|entry| entry.timeline);
    let is_confirmed = |member: &MemberName, incarnation: Incarnation| {
        let name = SyncName {
            member: member.clone(),
            incarnation,
            epoch: quorum.epoch,
        }
        .to_string();
        let on_connection = primary.senders.iter().any(|sender| {
            sender.application_name == name
                && sender.holds_slot_of(member)
                && has_flushed(x, sender.flushed, primary.flushed)
        });
        let in_report = reports
            .get(member)
            .map(|seen| &*seen.report)
            .filter(|report| report.incarnation == Some(incarnation))
            .is_some_and(|report| match &report.postgres {
                PostgresStatus::Standby(standby) => {
                    standby.receiver.as_ref().is_some_and(|receiver| {
                        Some(receiver.timeline) == timeline
                            && has_flushed(x, receiver.flushed, primary.flushed)
                    })
                }
                _ => false,
            });
        on_connection || in_report
    };
    quorum
        .set
        .iter()
        .filter(|(member, incarnation)| is_confirmed(member, **incarnation))
        .map(|(member, incarnation)| (member.clone(), *incarnation))
        .collect()
}
