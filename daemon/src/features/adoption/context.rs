//! What the runtime lends to a takeover.

use std::sync::Arc;

use cluster_core::{MemberReport, PostgresStatus};
use cluster_postgres::Postgres;
use tokio::sync::watch;

use crate::config::Config;
use crate::peer::messages::MergedView;
use crate::raft::ClusterStore;
use crate::reconcile::durable::DurableRecord;

/// The channels through which a takeover holds back the runtime and stands in for the member loop.
pub struct RuntimeHold {
    /// Starts the member loop and the background tasks.
    pub release: watch::Sender<bool>,
    /// This member's report.
    pub report: watch::Sender<Option<MemberReport>>,
    /// PostgreSQL's status, once the member loop runs.
    pub postgres_status: watch::Receiver<PostgresStatus>,
    /// Changes with every response from the Raft leader.
    pub leader_view: watch::Receiver<Option<Arc<MergedView>>>,
}

/// The parts of the member that a takeover uses.
pub struct TakeoverContext<'a> {
    /// The member's config.
    pub config: &'a Config,
    /// The replicated cluster state.
    pub store: &'a ClusterStore,
    /// The member's PostgreSQL handle. The guard is not running yet.
    pub postgres: &'a Postgres,
    /// The channels to the held-back runtime.
    pub hold: &'a RuntimeHold,
    /// The member's durable record.
    pub durable: &'a DurableRecord,
}
