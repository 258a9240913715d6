//! Scheduled switchovers and restarts, which become ordinary requests when they are due.

use serde::{Deserialize, Serialize};

use super::request::RequestKind;
use crate::base::{MemberName, RequestId};

/// A wall-clock time. It only determines when an action starts; safety never depends on it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DueTime {
    /// The time in Unix milliseconds.
    pub unix_ms: u64,
    /// The time in the operator's time zone (ISO 8601), for display.
    pub text: String,
}

/// A scheduled action.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum ScheduledAction {
    /// A planned switchover.
    Switchover {
        /// The member that must be primary when the switchover is due; `None` skips the check.
        from: Option<MemberName>,
        /// The new primary; `None` lets the leader choose.
        to: Option<MemberName>,
    },
    /// Restart PostgreSQL on a member.
    Restart {
        /// The member to restart.
        member: MemberName,
        /// The conditions for the restart.
        conditions: Conditions,
    },
}

/// The conditions that must hold when a restart is due. Otherwise the restart is dropped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Conditions {
    /// The role that the member must have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<Role>,
    /// The server version must be lower than this version number, such as 150021.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub older_than: Option<u32>,
    /// The member must have a pending restart.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub pending: bool,
    /// The timeout of the restart, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit_ms: Option<u64>,
    /// The start time of the postmaster to restart, in Unix milliseconds. A server started since
    /// then needs no restart. `None` restarts any server.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub of_unix_ms: Option<u64>,
}

/// A role that a restart can be conditional on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Role {
    /// Out of recovery.
    Primary,
    /// In recovery.
    Replica,
    /// The leader of a standby cluster.
    StandbyLeader,
}

impl Role {
    /// All roles.
    pub const ALL: [Role; 3] = [Role::Primary, Role::Replica, Role::StandbyLeader];

    /// The name used in the API and in output.
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Parses a role name.
    pub fn from_name(name: &str) -> Option<Role> {
        Role::ALL.into_iter().find(|role| role.as_str() == name)
    }
}

/// A schedule slot. Each slot holds at most one schedule.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum ScheduleSlot {
    /// The cluster's switchover.
    Switchover,
    /// This member's restart.
    Restart(MemberName),
}

/// An action scheduled for a given time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Schedule {
    /// The id of the resulting request, chosen by the client.
    pub id: RequestId,
    /// The action.
    pub work: ScheduledAction,
    /// When the action is due.
    pub due: DueTime,
    /// The actor and the reason, as given by the client.
    pub by: String,
    /// When the schedule was recorded, in Unix milliseconds on the proposer's clock. Display only.
    pub at_unix_ms: u64,
    /// The log index that recorded the schedule.
    pub index: u64,
}

impl ScheduledAction {
    /// The slot that this action occupies.
    pub fn slot(&self) -> ScheduleSlot {
        match self {
            ScheduledAction::Switchover { .. } => ScheduleSlot::Switchover,
            ScheduledAction::Restart { member, .. } => ScheduleSlot::Restart(member.clone()),
        }
    }

    /// The kind of the resulting request.
    pub fn kind(&self) -> RequestKind {
        match self {
            ScheduledAction::Switchover { to, .. } => RequestKind::Switchover { to: to.clone() },
            ScheduledAction::Restart { member, .. } => RequestKind::Restart {
                member: member.clone(),
            },
        }
    }

    /// The timeout of the resulting request, if one was given.
    pub fn limit_ms(&self) -> Option<u64> {
        match self {
            ScheduledAction::Switchover { .. } => None,
            ScheduledAction::Restart { conditions, .. } => conditions.limit_ms,
        }
    }

    /// Every member that the action names.
    pub fn members(&self) -> Vec<&MemberName> {
        match self {
            ScheduledAction::Switchover { from, to } => from.iter().chain(to).collect(),
            ScheduledAction::Restart { member, .. } => vec![member],
        }
    }
}

impl std::fmt::Display for ScheduledAction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ScheduledAction::Switchover { from, to } => {
                f.write_str("switchover")?;
                if let Some(from) = from {
                    write!(f, " from {from}")?;
                }
                match to {
                    Some(to) => write!(f, " to {to}"),
                    None => f.write_str(" to the best standby"),
                }
            }
            ScheduledAction::Restart { member, conditions } => {
                write!(f, "restart of {member}{conditions}")
            }
        }
    }
}

impl std::fmt::Display for Conditions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut conditions = Vec::new();
        if let Some(role) = self.role {
            conditions.push(format!("it is {}", role.as_str()));
        }
        if let Some(version) = self.older_than {
            conditions.push(format!("its version is below {}", version_text(version)));
        }
        if self.pending {
            conditions.push("something waits for a restart".to_owned());
        }
        if conditions.is_empty() {
            Ok(())
        } else {
            write!(f, " if {}", conditions.join(" and "))
        }
    }
}

/// Formats a server version number: 150021 is 15.21, and 90624 is 9.6.24.
pub fn version_text(number: u32) -> String {
    match number {
        0..100_000 => {
            let (first, second, third) = (number / 10_000, number / 100 % 100, number % 100);
            format!("{first}.{second}.{third}")
        }
        _ => format!("{}.{}", number / 10_000, number % 10_000),
    }
}

/// Text that is not a PostgreSQL version. The messages match Patroni's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidVersion {
    /// A part is not a number.
    #[error("Invalid PostgreSQL version: {0}")]
    NotNumeric(String),
    /// It has the wrong number of parts, or one is out of range.
    #[error("Invalid PostgreSQL version format: X.Y or X.Y.Z is accepted: {0}")]
    Format(String),
}

/// Parses `15.21` or `9.6.24` into a server version number.
///
/// # Errors
///
/// The version is invalid.
pub fn version_number(text: &str) -> Result<u32, InvalidVersion> {
    let parts: Result<Vec<u32>, _> = text.split('.').map(str::parse).collect();
    let parts = parts.map_err(|_| InvalidVersion::NotNumeric(text.to_owned()))?;
    match parts[..] {
        [major, minor] if (10..1000).contains(&major) && minor < 10_000 => {
            Ok(major * 10_000 + minor)
        }
        [first, second, third] if first < 1000 && second < 100 && third < 100 => {
            Ok(first * 10_000 + second * 100 + third)
        }
        _ => Err(InvalidVersion::Format(text.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_version_numbers_in_dotted_form() {
        assert_eq!(version_text(150_021), "15.21");
        assert_eq!(version_text(90_624), "9.6.24");
    }

    #[test]
    fn versions_are_read_as_patroni_reads_them() {
        assert_eq!(version_number("15.21"), Ok(150_021));
        assert_eq!(version_number("9.6.24"), Ok(90_624));
        for (text, expected) in [
            ("fifteen", "Invalid PostgreSQL version: fifteen"),
            ("15.x", "Invalid PostgreSQL version: 15.x"),
            ("15", "X.Y or X.Y.Z is accepted: 15"),
            ("9.6", "X.Y or X.Y.Z is accepted: 9.6"),
            ("1.2.3.4", "X.Y or X.Y.Z is accepted"),
            ("4000000000.1", "X.Y or X.Y.Z is accepted"),
        ] {
            let error = version_number(text).expect_err(text).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn formats_scheduled_actions_and_conditions() {
        let name = |name: &str| name.parse::<MemberName>().ok();
        let to_best = ScheduledAction::Switchover {
            from: name("a"),
            to: None,
        };
        assert_eq!(to_best.to_string(), "switchover from a to the best standby");
        let conditions = Conditions {
            role: Some(Role::Replica),
            older_than: Some(150_021),
            pending: true,
            ..Conditions::default()
        };
        assert_eq!(
            conditions.to_string(),
            " if it is replica and its version is below 15.21 and something waits for a restart"
        );
        assert_eq!(Conditions::default().to_string(), "");
    }
}
