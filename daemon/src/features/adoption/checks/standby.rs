//! The takeover checks that apply only to a standby.

use cluster_postgres::UnmanagedStandby;

use super::{AssessmentInput, Findings, add_blocker};

/// The blocker that is expected once the standby's primary has been stopped.
pub const NOT_STREAMING: &str =
    "the standby is not streaming, so its WAL cannot be verified against its primary's";

pub fn assess(input: &AssessmentInput<'_>, standby: &UnmanagedStandby, findings: &mut Findings) {
    if !standby.has_signal {
        add_blocker(
            &mut findings.blockers,
            "the server is in recovery without standby.signal, so it is being restored and \
             is not a standby",
            "let the recovery finish and then take the server over, or start this member \
             with an empty data directory",
        );
    }
    for target in &input.facts.recovery_targets {
        let (name, value) = target.split_once(" = ").unwrap_or((target, ""));
        if !findings.replaced.iter().any(|(known, _)| known == name) {
            let value = value.trim_matches('\'').to_owned();
            findings.replaced.push((name.to_owned(), value));
        }
    }
    let facts = input.facts;
    if !standby.is_streaming {
        add_blocker(
            &mut findings.blockers,
            NOT_STREAMING,
            "check its log and retry once it is streaming, or start this member with an \
             empty data directory to have it cloned",
        );
    }
    let mut warn = |text: String| findings.warnings.push(text);
    if input.port != input.postgres.port {
        warn(format!(
            "the server listens on port {} and will move to port {} (postgres.port); update \
             the clients",
            input.port, input.postgres.port
        ));
    }
    for other in &facts.standbys {
        warn(format!(
            "`{other}` streams from this standby; after the takeover, every member streams \
             from the primary"
        ));
    }
    let delay = facts
        .parameters
        .iter()
        .find(|parameter| parameter.name == "recovery_min_apply_delay" && parameter.value != "0");
    if delay.is_some() {
        warn(
            "recovery_min_apply_delay is imported, so replay stays delayed. Set it to 0 for \
             the takeover, which waits until the standby has replayed the current WAL"
                .to_owned(),
        );
    }
}
