//! The state of the gRPC and HTTP handlers. Each feature implements its services for it.

use std::sync::Arc;

use super::handle::ClusterHandle;
use crate::features::backups::jobs::base_backup::Backups;
use crate::features::history::events::Subscribers;
use crate::features::membership::local_control::LocalControl;
use crate::features::membership::ops::enrollment::Enrollment;
use crate::features::quorum_recovery::surveyor::Surveyor;
use crate::features::restore::runner::RestorePlanner;
use crate::features::security::audit::AuditLog;
use crate::features::sites::handoff::report::HandoffContext;
use crate::features::snapshots::ops::SnapshotStore;
use crate::fencing::lease::LeaseView;
use crate::reconcile::local_status::{FailoverForecast, ValidateSettings};
use crate::sys::secret::ClusterSecret;
use crate::sys::tls::Tls;

/// State shared by the handlers. The server's `Dependencies` and `Options` describe the fields.
pub(crate) struct ApiState {
    pub cluster: ClusterHandle,
    pub lease: Arc<dyn LeaseView>,
    pub local: Arc<dyn LocalControl>,
    pub validator: Arc<dyn ValidateSettings>,
    pub forecast: Arc<dyn FailoverForecast>,
    pub backups: Option<Backups>,
    pub restores: Option<RestorePlanner>,
    pub snapshots: SnapshotStore,
    pub subscribers: Subscribers,
    pub handoffs: HandoffContext,
    pub surveyor: Surveyor,
    pub audit: AuditLog,
    pub enrollment: Option<Enrollment>,
    pub secret: ClusterSecret,
    pub tls: Tls,
    pub headers: axum::http::HeaderMap,
}
