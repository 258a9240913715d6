//! Which clients of a pooler have a server session of their own, and which share theirs.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

const MAX_ROLES: usize = 32;
/// PostgreSQL's limit for a name, in bytes.
const MAX_ROLE_LENGTH: usize = 63;
/// How [`PoolMode::Unconfirmed`] is shown.
const UNCONFIRMED: &str = "unconfirmed-transaction";

/// What transaction pooling costs its clients.
const TRANSACTION_COST: &str = "Such clients share server sessions: what one sets with SET reaches \
    others, also a variable that row-level security reads. Session advisory locks, LISTEN, SQL PREPARE \
    and temporary tables do not work across transactions, often without an error. PHP's PDO can report \
    a commit that did not happen, Rails migrations fail, and pg_dump and pg_restore break other clients";

/// The pool mode of a pooler.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PoolMode {
    /// Nobody has chosen. Stored, it is the transaction pooling that releases up to 0.4.0 set up.
    #[default]
    Unconfirmed,
    /// Transaction pooling for every role.
    Transaction,
    /// Session pooling.
    Session {
        /// The roles that use transaction pooling instead.
        transaction_roles: BTreeSet<String>,
    },
}

impl PoolMode {
    /// Session pooling for every role, which a new pooler gets.
    pub const SESSION: PoolMode = PoolMode::Session {
        transaction_roles: BTreeSet::new(),
    };

    /// The mode in which PgBouncer runs, whether or not it is confirmed.
    #[must_use]
    pub fn effective(&self) -> PoolMode {
        match self {
            Self::Unconfirmed | Self::Transaction => Self::Transaction,
            Self::Session { .. } => self.clone(),
        }
    }

    /// The value of the option `pool_mode`.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Unconfirmed => UNCONFIRMED,
            Self::Transaction => "transaction",
            Self::Session { .. } => "session",
        }
    }

    /// The exceptions from session pooling.
    pub fn transaction_roles(&self) -> impl Iterator<Item = &String> {
        let roles = match self {
            Self::Unconfirmed | Self::Transaction => None,
            Self::Session { transaction_roles } => Some(transaction_roles),
        };
        roles.into_iter().flatten()
    }

    /// Applies the option `pool_mode`.
    ///
    /// # Errors
    /// What was expected instead.
    pub fn set(&mut self, name: &str) -> Result<(), &'static str> {
        let has_roles = self.transaction_roles().next().is_some();
        match name {
            "session" if has_roles => {}
            "session" => *self = Self::SESSION,
            _ if has_roles => {
                return Err("session, because roles are named for transaction pooling");
            }
            "transaction" => *self = Self::Transaction,
            UNCONFIRMED => *self = Self::Unconfirmed,
            _ => return Err("session or transaction"),
        }
        Ok(())
    }

    /// Applies the option `transaction_role`.
    ///
    /// # Errors
    /// What was expected instead.
    pub fn add_transaction_role(&mut self, role: &str) -> Result<(), &'static str> {
        // PgBouncer's configuration has no quoting for the names of users.
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
        if !(1..=MAX_ROLE_LENGTH).contains(&role.len()) || !role.chars().all(is_plain) {
            return Err("the name of one role, in ASCII letters, digits, `_`, `.` and `-`");
        }
        if role == "pgbouncer" || role.starts_with("clusterd_endpoint") {
            return Err("a role that the pooler does not use itself");
        }
        if *self == Self::Transaction {
            return Err("no role, because the pool mode is transaction for every role");
        }
        let mut transaction_roles: BTreeSet<_> = self.transaction_roles().cloned().collect();
        transaction_roles.insert(role.to_owned());
        if transaction_roles.len() > MAX_ROLES {
            return Err("at most 32 roles");
        }
        *self = Self::Session { transaction_roles };
        Ok(())
    }

    /// The flags of `clusterctl endpoint enable` and `attach` that choose the effective mode.
    pub fn flags(&self) -> String {
        let roles = self.transaction_roles();
        let roles = roles.map(|role| format!(" --transaction-role={role}"));
        format!(
            "--pool-mode {}{}",
            self.effective().name(),
            String::from_iter(roles)
        )
    }

    /// What the operator accepts by choosing this mode for a pooler that has `before`, or is new.
    pub fn costs(&self, before: Option<&PoolMode>) -> Vec<String> {
        let is_new = |role: &&String| {
            before.is_none_or(|it| {
                *it != Self::Transaction && it.transaction_roles().all(|old| old != *role)
            })
        };
        let added = Vec::from_iter(self.transaction_roles().filter(is_new).map(String::as_str));
        let mut costs = Vec::new();
        if *self == Self::Transaction && before != Some(self) {
            costs.push(format!(
                "every role uses transaction pooling. {TRANSACTION_COST}"
            ));
        } else if !added.is_empty() {
            costs.push(format!(
                "transaction pooling applies to {}. {TRANSACTION_COST}. The server connections of other \
                 roles are reused after DISCARD ALL, instead of being closed",
                added.join(", ")
            ));
        }
        if let Some(before) = before.filter(|it| it.effective() != self.effective()) {
            let mut text =
                "PgBouncer restarts to change the pool mode, which ends its connections".to_owned();
            if before.effective() == Self::Transaction {
                text += ". With session pooling, each connected client needs a server connection, \
                         so max_connections and the pool size must allow for all of them";
            }
            costs.push(text);
        }
        costs
    }
}

/// A description for people.
impl fmt::Display for PoolMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let roles = Vec::from_iter(self.transaction_roles().map(String::as_str)).join(", ");
        match self {
            Self::Unconfirmed => f.write_str("transaction, for every role (not confirmed)"),
            Self::Transaction => f.write_str("transaction, for every role"),
            Self::Session { .. } if roles.is_empty() => f.write_str("session"),
            Self::Session { .. } => write!(f, "session; transaction for {roles}"),
        }
    }
}
