//! Keywords are derived from the names of variants. They are stored, hashed or read by scripts, so
//! renaming a variant must not change them.

use std::fmt::Debug;
use std::str::FromStr;

use cluster_core::base::durability::Mode;
use cluster_core::base::lease::Preset;
use cluster_core::features::backups::state::run::VerifyLevel;
use cluster_core::features::drills::state::{DrillFault, DrillKind};
use cluster_core::features::endpoint::state::setting::AddressKind;
use cluster_core::features::notifications::state::{Service, Severity};
use cluster_core::features::scrubs::state::CorruptionPolicy;
use cluster_core::features::security::state::access::Role;
use cluster_core::features::security::state::audit::AuditOutcome;
use cluster_core::features::security::state::tls::TlsMode;
use cluster_core::features::settings::switches::HttpClientAuth;

fn assert_round_trip<T: FromStr<Err: Debug>, S: AsRef<str>>(words: &str, show: fn(T) -> S) {
    for word in words.split(' ') {
        assert_eq!(show(word.parse().expect(word)).as_ref(), word);
    }
}

#[test]
fn keywords_are_read_and_written_unchanged() {
    assert_round_trip("sync strict async", Mode::as_str);
    assert_round_trip("fast lan wan", Preset::as_str);
    assert_round_trip("files archive start replay", VerifyLevel::as_str);
    assert_round_trip("failover restore site", DrillKind::as_str);
    assert_round_trip(
        "kill-postgres stop-renewals drop-replication",
        DrillFault::as_str,
    );
    assert_round_trip("info warning critical", Severity::as_str);
    assert_round_trip("json slack pagerduty opsgenie jsm", Service::as_str);
    assert_round_trip(
        "viewer operator backup-operator dr-operator admin",
        Role::as_str,
    );
    assert_round_trip("alert repair", |it: CorruptionPolicy| it.to_string());
    assert_round_trip("none writes all", |it: HttpClientAuth| it.to_string());
}

#[test]
fn names_in_units_hashes_and_the_api_are_unchanged() {
    assert_eq!(
        AddressKind::ALL.map(AddressKind::as_str),
        ["pooler", "primary", "read"]
    );
    let modes = [TlsMode::Off, TlsMode::Prefer, TlsMode::Require];
    assert_eq!(modes.map(TlsMode::as_str), ["off", "prefer", "require"]);
    for (outcome, name) in [
        (AuditOutcome::Succeeded, "succeeded"),
        (AuditOutcome::Accepted, "accepted"),
        (AuditOutcome::Failed, "failed"),
        (AuditOutcome::Unknown, "unknown"),
        (AuditOutcome::Refused, "refused"),
        (AuditOutcome::Lost, "lost"),
    ] {
        assert_eq!(outcome.as_str(), name);
    }
}
