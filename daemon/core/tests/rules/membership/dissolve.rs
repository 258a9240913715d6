//! Dissolving a cluster: only its primary can, and nobody is promoted afterwards.

use cluster_core::cluster::command::COMMAND_VERSION;
use cluster_core::{
    Applied, Cause, Command, Reason, Rejected, RequestId, RequestKind, StampedCommand, Verdict,
};

use crate::cluster::name;
use crate::failover::decisions::Fixture;
use crate::typed_events::apply;

fn commit(fixture: &mut Fixture, command: Command) -> Result<Applied, Rejected> {
    let stamp = StampedCommand {
        version: COMMAND_VERSION,
        at_unix_ms: 0,
        command,
    };
    apply(&mut fixture.state, 100, &stamp)
}

fn dissolve(member: &str) -> Command {
    let (member, by) = (name(member), "ann".to_owned());
    Command::Dissolve { member, by }
}

fn ask(kind: RequestKind) -> Command {
    let (id, by) = (RequestId("r".to_owned()), "ann".to_owned());
    Command::Ask { id, kind, by }
}

fn revoke(fixture: &Fixture) -> Command {
    let (epoch, reason) = (fixture.state.epoch(), Cause::Other("lost".to_owned()));
    Command::Revoke { epoch, reason }
}

#[test]
fn only_the_current_primary_dissolves_a_cluster() {
    assert!(commit(&mut Fixture::new(), dissolve("b")).is_err());
    let switchover = ask(RequestKind::Switchover { to: None });
    for earlier in [revoke(&Fixture::new()), switchover] {
        let mut fixture = Fixture::new();
        assert_eq!(commit(&mut fixture, earlier), Ok(Applied::Changed));
        assert!(commit(&mut fixture, dissolve("a")).is_err());
        assert_eq!(fixture.state.last_primary, None);
    }
}

#[test]
fn nothing_replaces_the_primary_of_a_dissolved_cluster() {
    let mut fixture = Fixture::new();
    assert_eq!(commit(&mut fixture, dissolve("a")), Ok(Applied::Changed));
    let before = fixture.state.clone();
    for command in [
        Command::Resume { by: String::new() },
        ask(RequestKind::Switchover { to: None }),
        revoke(&fixture),
    ] {
        let error = commit(&mut fixture, command).expect_err("a refusal");
        assert!(error.to_string().contains("dissolved"), "{error}");
    }
    assert_eq!(fixture.state, before);
    fixture.silent("a");
    assert_eq!(fixture.verdict().0, Verdict::Wait(Reason::Dissolved));
}
