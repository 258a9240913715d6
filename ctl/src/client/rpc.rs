//! Lets a caller name an RPC by its generated method, such as `DrillsClient::start_drill`.

use cluster_proto::v1;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::{Request, Response, Status};

/// A connection to one member. It sends the token, if there is one, with every request.
pub type Channel = InterceptedService<tonic::transport::Channel, Authorization>;

/// Adds the `authorization` header. A member ignores a wrong token on a read that needs none.
#[derive(Clone)]
pub struct Authorization(pub(super) Option<MetadataValue<Ascii>>);

impl Interceptor for Authorization {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(value) = &self.0 {
            request
                .metadata_mut()
                .insert("authorization", value.clone());
        }
        Ok(request)
    }
}

/// A member's reply.
pub type Reply<T> = Result<Response<T>, Status>;

/// The generated client of a gRPC service.
pub trait Service {
    /// Creates the client.
    fn on(channel: Channel) -> Self;
}

macro_rules! services {
    ($($module:ident::$client:ident,)*) => {$(
        impl Service for v1::$module::$client<Channel> {
            fn on(channel: Channel) -> Self {
                Self::new(channel)
            }
        }
    )*};
}

services! {
    access_client::AccessClient,
    admin_client::AdminClient,
    audit_client::AuditClient,
    certificates_client::CertificatesClient,
    diagnostics_client::DiagnosticsClient,
    drills_client::DrillsClient,
    enrollment_client::EnrollmentClient,
    handoffs_client::HandoffsClient,
    planned_client::PlannedClient,
    poolers_client::PoolersClient,
    repository_client::RepositoryClient,
    restores_client::RestoresClient,
    scrubs_client::ScrubsClient,
    secrets_client::SecretsClient,
    site_roles_client::SiteRolesClient,
    sites_client::SitesClient,
    snapshots_client::SnapshotsClient,
    upgrades_client::UpgradesClient,
}

/// Sends one request over `channel`.
pub(crate) async fn invoke<S: Service, M, T>(
    call: impl AsyncFn(&mut S, Request<M>) -> Reply<T>,
    channel: Channel,
    request: Request<M>,
) -> Reply<T> {
    // The generated futures are large.
    Box::pin(call(&mut S::on(channel), request)).await
}
