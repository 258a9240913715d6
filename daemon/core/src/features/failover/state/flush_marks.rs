//! Lower bounds on how much WAL each data directory has flushed, to detect a rolled-back disk.
//!
//! Within one incarnation WAL only grows. Every member, including a witness, keeps the marks of all
//! members, so the evidence survives when a whole host is restored from a snapshot.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::{Incarnation, Lsn};

/// For each incarnation, the end of a record that it is known to have flushed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FlushMarks(pub(crate) BTreeMap<Incarnation, Lsn>);
