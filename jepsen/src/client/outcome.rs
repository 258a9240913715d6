//! Classifies an operation's result according to the table in `OUTCOMES.md`.
//!
//! A wrong entry here causes false anomalies or hides real ones.

use crate::history::{Edn, Kind};

/// How far an operation had progressed. Connecting is not part of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The transaction is still open or the operation is read-only, so nothing can have committed.
    BeforeCommit,
    /// COMMIT or an autocommit statement was sent.
    Commit,
}

/// What a client observed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Observed {
    /// A command tag without a warning about synchronous replication.
    Done,
    /// A command tag with the warning that the wait for synchronous replication was cancelled. The
    /// commit may exist only on the primary.
    DoneUnreplicated,
    /// An error with this SQLSTATE.
    Refused(String),
    /// The connection closed or the statement timed out.
    Lost,
}

/// The outcome of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// `Ok`, `Fail` or `Info`.
    pub kind: Kind,
    /// Additional fields for the event.
    pub extra: Vec<(String, Edn)>,
}

impl Outcome {
    /// Whether the operation took effect.
    pub fn is_ok(&self) -> bool {
        self.kind == Kind::Ok
    }
}

/// Classifies an observation.
pub fn outcome(stage: Stage, observed: &Observed) -> Outcome {
    let kind = match (stage, observed) {
        (Stage::BeforeCommit | Stage::Commit, Observed::Done) => Kind::Ok,
        (Stage::Commit, Observed::DoneUnreplicated) => Kind::Info,
        // Nothing was committed, so the warning is irrelevant.
        (Stage::BeforeCommit, Observed::DoneUnreplicated) => Kind::Ok,
        (Stage::BeforeCommit, _) => Kind::Fail,
        (Stage::Commit, Observed::Refused(state)) => refused_commit(state),
        (Stage::Commit, Observed::Lost) => Kind::Info,
    };
    let word = |name: &str, word: &str| (name.to_owned(), Edn::keyword(word));
    let extra = match observed {
        Observed::Done => Vec::new(),
        Observed::DoneUnreplicated => {
            vec![("acked-with-warning".to_owned(), Edn::Bool(true))]
        }
        Observed::Refused(state) => vec![
            word("error", "refused"),
            ("sqlstate".to_owned(), Edn::Text(state.clone())),
        ],
        Observed::Lost if stage == Stage::Commit => {
            vec![word("error", "connection-lost-after-commit")]
        }
        Observed::Lost => vec![word("error", "connection-lost-before-commit")],
    };
    Outcome { kind, extra }
}

/// Returns `Fail` for errors that PostgreSQL is known to raise before it writes the commit record,
/// and `Info` for all others.
fn refused_commit(state: &str) -> Kind {
    match state {
        // Serialization failure, deadlock, read-only transaction, not accepting connections.
        "40001" | "40P01" | "25006" | "57P03" => Kind::Fail,
        // Constraint violation, data exception or syntax error: the statement itself was rejected.
        _ if ["23", "22", "42"]
            .iter()
            .any(|class| state.starts_with(class)) =>
        {
            Kind::Fail
        }
        // 57014 (cancelled), 57P01, 57P02, classes 08, 53 and XX, and any other code.
        _ => Kind::Info,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcomes_match_the_documented_table() {
        let refused = |state: &str| Observed::Refused(state.to_owned());
        let table = [
            (Stage::Commit, Observed::Done, Kind::Ok),
            (Stage::Commit, Observed::DoneUnreplicated, Kind::Info),
            (Stage::Commit, refused("40001"), Kind::Fail),
            (Stage::Commit, refused("40P01"), Kind::Fail),
            (Stage::Commit, refused("25006"), Kind::Fail),
            (Stage::Commit, refused("23505"), Kind::Fail),
            (Stage::Commit, refused("57P01"), Kind::Info),
            (Stage::Commit, refused("57P02"), Kind::Info),
            (Stage::Commit, refused("08006"), Kind::Info),
            (Stage::Commit, refused("40003"), Kind::Info),
            (Stage::Commit, refused("57014"), Kind::Info),
            (Stage::Commit, refused("XX000"), Kind::Info),
            (Stage::Commit, Observed::Lost, Kind::Info),
            (Stage::BeforeCommit, Observed::Done, Kind::Ok),
            (Stage::BeforeCommit, refused("57014"), Kind::Fail),
            (Stage::BeforeCommit, refused("57P01"), Kind::Fail),
            (Stage::BeforeCommit, Observed::Lost, Kind::Fail),
            (Stage::Commit, refused("57P03"), Kind::Fail),
        ];
        for (stage, observed, kind) in table {
            assert_eq!(
                outcome(stage, &observed).kind,
                kind,
                "{stage:?} {observed:?}"
            );
        }
    }

    #[test]
    fn a_cancelled_wait_is_flagged() {
        let found = outcome(Stage::Commit, &Observed::DoneUnreplicated);
        assert_eq!(found.extra[0].0, "acked-with-warning");
    }
}
