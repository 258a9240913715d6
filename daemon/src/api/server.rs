//! Opens the listeners, and serves the routes and services of every feature.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::middleware::{from_fn, from_fn_with_state};
use cluster_proto::v1;
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::watch;
use tonic::service::RoutesBuilder;

use super::access::Protocol;
use super::gate::{self, Gate};
use super::grpc::ApiState;
use super::handle::ClusterHandle;
use super::listener::{self, Listener, Routes};
use super::options::Options;
use super::{audit, limits, peer, routes};
use crate::features::backups::jobs::base_backup::Backups;
use crate::features::endpoint::grpc::poolers;
use crate::features::history::events::Subscribers;
use crate::features::membership::local_control::LocalControl;
use crate::features::quorum_recovery::surveyor::Surveyor;
use crate::features::restore::runner::RestorePlanner;
use crate::features::security::audit::AuditLog;
use crate::features::sites::grpc::sites;
use crate::features::sites::handoff::report::HandoffContext;
use crate::features::sites::link::MAX_MESSAGE_BYTES;
use crate::fencing::lease::LeaseView;
use crate::peer::messages::PeerBackend;
use crate::reconcile::local_status::{FailoverForecast, LocalStatus, Propose, ValidateSettings};
use crate::sys::tls::Port;

/// The daemon components that the API depends on.
pub struct Dependencies {
    /// Receives the latest local status.
    pub local_status: watch::Receiver<Arc<LocalStatus>>,
    /// The local view of the lease.
    pub lease: Arc<dyn LeaseView>,
    /// Proposes commands to the Raft leader.
    pub propose: Arc<dyn Propose>,
    /// Handles requests from other members.
    pub peer: Arc<dyn PeerBackend>,
    /// Validates settings against PostgreSQL on every member.
    pub validator: Arc<dyn ValidateSettings>,
    /// Operations on this member only.
    pub local: Arc<dyn LocalControl>,
    /// Predicts the outcome of a failover.
    pub forecast: Arc<dyn FailoverForecast>,
    /// Backup operations; `None` if no repository is configured.
    pub backups: Option<Backups>,
    /// Restore operations; `None` if this member has no readable repository.
    pub restores: Option<RestorePlanner>,
    /// Sets up a repository; `None` on a witness.
    pub repository_setup: Option<Arc<crate::features::backups::setup::RepositorySetup>>,
    /// Reads the upstream cluster's repository; `None` if none is configured.
    pub upstream: Option<crate::features::backups::cli::BackupCli>,
    /// The WAL archive in that repository.
    pub upstream_archive: Option<crate::features::backups::wal_archive::WalArchive>,
    /// Reads this cluster's own archive for a forced failover.
    pub recoverer: Option<Arc<crate::features::quorum_recovery::ops::Recoverer>>,
    /// The snapshot files on this member.
    pub snapshots: crate::features::snapshots::ops::SnapshotStore,
    /// The roles that a paired site logs in with; `None` on a witness.
    pub replication_roles: Option<crate::features::sites::pairing::ReplicationRoles>,
    /// Instructs the poolers.
    pub coordinator: crate::features::endpoint::pgbouncer::Coordinator,
    /// Records changes, downloads and refusals.
    pub audit: AuditLog,
    /// Adds further gRPC services, such as Raft's.
    pub extend: Box<dyn FnOnce(&mut RoutesBuilder) + Send>,
}

impl Dependencies {
    fn state(&self, options: &Options) -> ApiState {
        let cluster = ClusterHandle::new(self.local_status.clone(), Arc::clone(&self.propose));
        let handoffs = HandoffContext {
            cluster: cluster.clone(),
            lease: Arc::clone(&self.lease),
            upstream: self.upstream.clone(),
            upstream_archive: self.upstream_archive.clone(),
        };
        ApiState {
            surveyor: Surveyor {
                context: handoffs.clone(),
                recoverer: self.recoverer.clone(),
            },
            handoffs,
            cluster,
            lease: Arc::clone(&self.lease),
            local: Arc::clone(&self.local),
            validator: Arc::clone(&self.validator),
            forecast: Arc::clone(&self.forecast),
            backups: self.backups.clone(),
            restores: self.restores.clone(),
            snapshots: self.snapshots.clone(),
            subscribers: Subscribers::new(self.local_status.clone()),
            audit: self.audit.clone(),
            enrollment: options.access.enrollment.clone(),
            secret: options.secret.clone(),
            tls: options.tls.clone(),
            headers: options.headers.clone(),
        }
    }
}

/// A listener could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An address could not be bound.
    #[error(
        "{key}: could not listen on {address} ({})",
        describe_bind_error(source)
    )]
    Listen {
        /// The key in the configuration file.
        key: &'static str,
        /// The configured address.
        address: String,
        /// The operating system error.
        source: io::Error,
    },
    /// The gRPC reflection service could not be built.
    #[error("could not set up gRPC reflection")]
    Reflection(#[from] tonic_reflection::server::Error),
}

fn describe_bind_error(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::AddrInUse => {
            "the port is in use by another clusterd or another process".into()
        }
        io::ErrorKind::AddrNotAvailable => "the address is not assigned to this host".into(),
        io::ErrorKind::PermissionDenied => {
            "permission denied: ports below 1024 require privileges".into()
        }
        _ => error.to_string(),
    }
}

/// Listeners that are bound but not yet serving.
pub struct Listeners {
    http: TcpListener,
    grpc: TcpListener,
    pub(super) local: Option<UnixListener>,
}

impl Listeners {
    /// Binds the HTTP and gRPC listeners.
    ///
    /// # Errors
    /// [`Error::Listen`], with the configuration key and the address.
    pub async fn open(options: &Options) -> Result<Listeners, Error> {
        let http = open("listen.http", &options.http).await?;
        let grpc = open("listen.grpc", &options.grpc).await?;
        Ok(Listeners {
            http,
            grpc,
            local: None,
        })
    }

    /// Returns the bound HTTP and gRPC addresses, in that order.
    ///
    /// # Errors
    /// The local address of a socket could not be read.
    pub fn addresses(&self) -> io::Result<(SocketAddr, SocketAddr)> {
        Ok((self.http.local_addr()?, self.grpc.local_addr()?))
    }
}

async fn open(key: &'static str, address: &str) -> Result<TcpListener, Error> {
    TcpListener::bind(address)
        .await
        .map_err(|source| Error::Listen {
            key,
            address: address.to_owned(),
            source,
        })
}

impl Listeners {
    /// Serves requests until `shutdown` is true.
    ///
    /// # Errors
    /// The gRPC services could not be set up.
    pub async fn serve(
        self,
        options: Options,
        deps: Dependencies,
        shutdown: watch::Receiver<bool>,
    ) -> Result<(), Error> {
        let state = Arc::new(deps.state(&options));
        let protect = |router: Router, protocol: Protocol| {
            let gate = Gate::new(&options, &state.cluster, protocol);
            with_middleware(router, gate, state.audit.clone(), protocol)
        };
        let http_routes = Routes {
            router: protect(routes::router(Arc::clone(&state)), Protocol::Http),
            // Not a layer, because `Router::layer` runs after routing.
            rewrite: routes::collapse_leading_slashes,
        };
        let routers = grpc_routers(&options, deps, &state);
        let (all, admin_only) = Box::pin(routers).await?;
        let grpc_routes = Routes::from(protect(all, Protocol::Grpc));
        let mut listeners = vec![
            (Listener::Tcp(self.http, Port::Http), http_routes),
            (Listener::Tcp(self.grpc, Port::Grpc), grpc_routes),
        ];
        if let Some(local) = self.local {
            let routes = Routes::from(protect(admin_only, Protocol::Grpc));
            listeners.push((Listener::Local(local), routes));
        }
        let mut serving = Vec::new();
        for (listener, routes) in listeners {
            serving.push(listener.serve(routes, options.tls.clone(), shutdown.clone()));
        }
        futures_util::future::join_all(serving).await;
        Ok(())
    }
}

/// Adds the checks that every request passes. The layer added last runs first.
fn with_middleware(router: Router, gate: Gate, log: AuditLog, protocol: Protocol) -> Router {
    let router = match protocol {
        Protocol::Http => router,
        Protocol::Grpc => router.layer(from_fn(listener::deadline::enforce)),
    };
    router
        .layer(from_fn_with_state(protocol, limits::check))
        .layer(from_fn_with_state(gate.clone(), gate::authorize))
        .layer(from_fn_with_state(log, audit::record))
        .layer(from_fn_with_state(gate, gate::authenticate))
}

/// Returns the routers of the gRPC port and of the admin socket.
async fn grpc_routers(
    options: &Options,
    deps: Dependencies,
    state: &Arc<ApiState>,
) -> Result<(Router, Router), Error> {
    let cluster = state.cluster.clone();
    let (reporter, health) = tonic_health::server::health_reporter();
    reporter
        .set_serving::<v1::peer_server::PeerServer<peer::PeerService>>()
        .await;
    reporter
        .set_serving::<v1::admin_server::AdminServer<ApiState>>()
        .await;
    reporter
        .set_serving::<v1::planned_server::PlannedServer<ApiState>>()
        .await;
    reporter
        .set_serving::<v1::discovery_server::DiscoveryServer<ApiState>>()
        .await;
    reporter
        .set_serving::<v1::events_server::EventsServer<ApiState>>()
        .await;
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(cluster_proto::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .build_v1()?;
    let poolers = poolers::PoolerService {
        cluster: cluster.clone(),
        lease: Arc::clone(&deps.lease),
        coordinator: deps.coordinator.clone(),
    };
    let repository = crate::features::backups::ops::RepositoryOperations {
        cluster: cluster.clone(),
        lease: Arc::clone(&deps.lease),
        backups: deps.backups.clone(),
        setup: deps.repository_setup.clone(),
        cli: deps.restores.as_ref().map(|planner| planner.cli.clone()),
        running: tokio::sync::Mutex::default(),
    };
    let sites = v1::sites_server::SitesServer::new(sites::SiteService {
        pairing: crate::features::sites::pairing::SitePairing {
            cluster: cluster.clone(),
            lease: deps.lease,
            key: crate::features::sites::link::SiteKey::new(&options.secret),
            roles: deps.replication_roles,
        },
    });
    let shared = || Arc::clone(state);
    let admin = v1::admin_server::AdminServer::from_arc(shared());
    let mut routes = RoutesBuilder::default();
    routes
        .add_service(health)
        .add_service(reflection)
        .add_service(v1::poolers_server::PoolersServer::new(poolers.clone()))
        .add_service(v1::peer_server::PeerServer::with_interceptor(
            peer::PeerService::new(cluster, options.secret.clone(), deps.peer, poolers),
            crate::peer::handshake::Precheck(options.secret.clone()),
        ))
        .add_service(v1::repository_server::RepositoryServer::new(repository))
        .add_service(sites.max_decoding_message_size(MAX_MESSAGE_BYTES))
        .add_service(v1::access_server::AccessServer::from_arc(shared()))
        .add_service(v1::audit_server::AuditServer::from_arc(shared()))
        .add_service(v1::certificates_server::CertificatesServer::from_arc(
            shared(),
        ))
        .add_service(v1::diagnostics_server::DiagnosticsServer::from_arc(shared()))
        .add_service(v1::discovery_server::DiscoveryServer::from_arc(shared()))
        .add_service(v1::drills_server::DrillsServer::from_arc(shared()))
        .add_service(v1::enrollment_server::EnrollmentServer::from_arc(shared()))
        .add_service(v1::events_server::EventsServer::from_arc(shared()))
        .add_service(v1::handoffs_server::HandoffsServer::from_arc(shared()))
        .add_service(v1::planned_server::PlannedServer::from_arc(shared()))
        .add_service(v1::restores_server::RestoresServer::from_arc(shared()))
        .add_service(v1::scrubs_server::ScrubsServer::from_arc(shared()))
        .add_service(v1::site_roles_server::SiteRolesServer::from_arc(shared()))
        .add_service(v1::snapshots_server::SnapshotsServer::from_arc(shared()))
        .add_service(v1::upgrades_server::UpgradesServer::from_arc(shared()))
        .add_service(admin.clone());
    (deps.extend)(&mut routes);
    let admin_only = tonic::service::Routes::new(admin);
    Ok((
        routes.routes().prepare().into_axum_router(),
        admin_only.prepare().into_axum_router(),
    ))
}
