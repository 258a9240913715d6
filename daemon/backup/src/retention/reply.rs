//! The reply of `clusterd-backup prune --json`, which the daemon reads.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The result of a dry run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrunePlan {
    /// The backups that would be deleted. pgBackRest does not report them.
    pub expired: Vec<String>,
    /// What would be kept and deleted, for people.
    pub text: String,
}

/// The result of a completed prune.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PruneReply {
    /// Empty if there was nothing to delete.
    pub deleted: Vec<Deletion>,
}

/// What a prune deleted from one database or stanza.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Deletion {
    /// Objects of one database.
    Objects {
        /// System identifier of the database.
        database: u64,
        /// The number of objects.
        count: usize,
    },
    /// pgBackRest expired its backups; it does not report how many.
    Expired {
        /// The retention period given to pgBackRest, unless it has its own.
        older_than_days: Option<u64>,
    },
}

impl fmt::Display for Deletion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Deletion::Objects { database, count } => {
                write!(f, "Deleted {count} objects of database {database}.")
            }
            Deletion::Expired { older_than_days } => match older_than_days {
                Some(days) => write!(f, "Deleted by pgBackRest: backups older than {days} days."),
                None => f.write_str("Deleted by pgBackRest: backups beyond its own retention."),
            },
        }
    }
}

impl PruneReply {
    /// One line for the cluster's history.
    pub fn summary(&self) -> String {
        if self.deleted.is_empty() {
            return "nothing to delete".to_owned();
        }
        let sentences: Vec<String> = self.deleted.iter().map(ToString::to_string).collect();
        sentences.join(" ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_parsed_and_summarized() {
        for (json, summary) in [
            (r#"{"deleted":[]}"#, "nothing to delete"),
            (
                r#"{"deleted":[{"objects":{"database":7,"count":12}}]}"#,
                "Deleted 12 objects of database 7.",
            ),
            (
                r#"{"deleted":[{"expired":{"older_than_days":7}}]}"#,
                "Deleted by pgBackRest: backups older than 7 days.",
            ),
        ] {
            let reply: PruneReply = serde_json::from_str(json).expect("valid");
            assert_eq!(reply.summary(), summary);
        }
    }
}
