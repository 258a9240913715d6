//! The network API: an HTTP listener for proxies and dashboards, and a gRPC listener for members
//! and operators.
//!
//! Handlers only translate requests and read the local status; they make no decisions.

pub mod access;
mod audit;
pub mod grpc;
mod headers;
pub mod http;
pub mod limits;
pub mod listener;
pub mod metrics;
pub mod ui;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::http::HeaderMap;
use axum::middleware::{from_fn, from_fn_with_state};
use cluster_proto::v1;
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::watch;
use tonic::service::RoutesBuilder;

use crate::audit::AuditLog;
use crate::backup::control::{BackupControl, RestoreControl};
use crate::ops::handle::ClusterHandle;
use crate::ops::handoff::report::HandoffContext;
use crate::ops::local_control::LocalControl;
use crate::ops::surveyor::Surveyor;
use crate::peer::messages::PeerBackend;
use crate::status::events::Subscribers;
use crate::status::model::{FailoverForecast, LeaseView, LocalStatus, Propose, ValidateSettings};
use crate::sys::secret::{AdminToken, ClusterSecret};
use crate::sys::tls::{Port, Tls};

use access::{Gate, Protocol};
use listener::{Listener, Routes};

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The version of Patroni whose API is served. Clients derive from it which states and fields exist.
const PATRONI_VERSION: &str = "4.1.0";

/// Listener configuration.
#[derive(Clone, Debug)]
pub struct Options {
    /// The HTTP listen address, `host:port`.
    pub http: String,
    /// The gRPC listen address, `host:port`.
    pub grpc: String,
    /// Headers added to every HTTP response.
    pub headers: HeaderMap,
    /// TLS configuration for both listeners.
    pub tls: Tls,
    /// The admin token. Without one, all changes are rejected.
    pub token: Option<AdminToken>,
    /// The other access settings.
    pub access: access::Policy,
    /// The secret that authenticates other members.
    pub secret: ClusterSecret,
}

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
    pub backups: Option<Arc<dyn BackupControl>>,
    /// Restore operations; `None` if this member has no readable repository.
    pub restores: Option<Arc<dyn RestoreControl>>,
    /// Sets up a repository; `None` on a witness.
    pub repository_setup: Option<Arc<crate::ops::repository_setup::RepositorySetup>>,
    /// Reads the upstream cluster's repository; `None` if none is configured.
    pub upstream: Option<crate::backup::BackupCli>,
    /// The WAL archive in that repository.
    pub upstream_archive: Option<crate::backup::WalArchive>,
    /// Reads this cluster's own archive for a forced failover.
    pub recoverer: Option<Arc<crate::ops::quorum_recovery::Recoverer>>,
    /// The snapshot files on this member.
    pub snapshots: crate::ops::snapshots::SnapshotStore,
    /// The roles that a paired site logs in with; `None` on a witness.
    pub replication_roles: Option<crate::ops::sites::ReplicationRoles>,
    /// Instructs the poolers.
    pub coordinator: crate::notify::pgbouncer::Coordinator,
    /// Records changes, downloads and refusals.
    pub audit: AuditLog,
    /// Adds further gRPC services, such as Raft's.
    pub extend: Box<dyn FnOnce(&mut RoutesBuilder) + Send>,
}

impl Dependencies {
    fn surveyor(&self, cluster: &ClusterHandle) -> Surveyor {
        Surveyor {
            context: self.handoffs(cluster),
            recoverer: self.recoverer.clone(),
        }
    }

    fn handoffs(&self, cluster: &ClusterHandle) -> HandoffContext {
        HandoffContext {
            cluster: cluster.clone(),
            lease: Arc::clone(&self.lease),
            upstream: self.upstream.clone(),
            upstream_archive: self.upstream_archive.clone(),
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
    local: Option<UnixListener>,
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

/// Binds both listeners and serves until `shutdown` is true.
///
/// # Errors
/// A listener could not be bound or set up.
pub async fn serve(
    options: Options,
    deps: Dependencies,
    shutdown: watch::Receiver<bool>,
) -> Result<(), Error> {
    let listeners = Listeners::open(&options).await?;
    listeners.serve(options, deps, shutdown).await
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
        let cluster = ClusterHandle::new(deps.local_status.clone(), Arc::clone(&deps.propose));
        let subscribers = Subscribers::new(deps.local_status.clone());
        let log = deps.audit.clone();
        let protect = |router: Router, protocol: Protocol| {
            let gate = Gate::new(&options, &cluster, protocol);
            with_middleware(router, gate, log.clone(), protocol)
        };
        let state = http::HttpState {
            handoffs: deps.handoffs(&cluster),
            surveyor: deps.surveyor(&cluster),
            cluster: cluster.clone(),
            subscribers: subscribers.clone(),
            lease: Arc::clone(&deps.lease),
            forecast: Arc::clone(&deps.forecast),
            validator: Arc::clone(&deps.validator),
            headers: options.headers.clone(),
            tls: options.tls.clone(),
            snapshots: deps.snapshots.clone(),
        };
        let http_routes = Routes {
            router: protect(http::router(Arc::new(state)), Protocol::Http),
            // Not a layer, because `Router::layer` runs after routing.
            rewrite: http::collapse_leading_slashes,
        };
        let routers = grpc_routers(&options, deps, cluster.clone(), subscribers);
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
        .layer(from_fn_with_state(gate.clone(), access::authorize))
        .layer(from_fn_with_state(log, audit::record))
        .layer(from_fn_with_state(gate, access::authenticate))
}

/// Returns the routers of the gRPC port and of the admin socket.
async fn grpc_routers(
    options: &Options,
    deps: Dependencies,
    cluster: ClusterHandle,
    subscribers: Subscribers,
) -> Result<(Router, Router), Error> {
    let (reporter, health) = tonic_health::server::health_reporter();
    reporter
        .set_serving::<v1::peer_server::PeerServer<grpc::peer::PeerService>>()
        .await;
    reporter
        .set_serving::<v1::admin_server::AdminServer<grpc::admin::AdminService>>()
        .await;
    reporter
        .set_serving::<v1::planned_server::PlannedServer<grpc::planned::PlannedService>>()
        .await;
    reporter
        .set_serving::<v1::discovery_server::DiscoveryServer<grpc::discovery::DiscoveryService>>()
        .await;
    reporter
        .set_serving::<v1::events_server::EventsServer<grpc::events::EventsService>>()
        .await;
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(cluster_proto::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .build_v1()?;
    let mut routes = RoutesBuilder::default();
    let surveyor = deps.surveyor(&cluster);
    let poolers = grpc::poolers::PoolerService {
        cluster: cluster.clone(),
        lease: Arc::clone(&deps.lease),
        coordinator: deps.coordinator.clone(),
    };
    routes.add_service(v1::poolers_server::PoolersServer::new(poolers.clone()));
    routes.add_service(v1::handoffs_server::HandoffsServer::new(
        grpc::handoffs::HandoffService {
            context: deps.handoffs(&cluster),
        },
    ));
    routes
        .add_service(health)
        .add_service(reflection)
        .add_service(v1::discovery_server::DiscoveryServer::new(
            grpc::discovery::DiscoveryService::new(cluster.clone(), Arc::clone(&deps.lease)),
        ))
        .add_service(v1::events_server::EventsServer::new(
            grpc::events::EventsService { subscribers },
        ))
        .add_service(v1::peer_server::PeerServer::with_interceptor(
            grpc::peer::PeerService::new(
                cluster.clone(),
                options.secret.clone(),
                deps.peer,
                poolers,
            ),
            crate::peer::handshake::Precheck(options.secret.clone()),
        ))
        .add_service(v1::snapshots_server::SnapshotsServer::new(
            grpc::snapshots::SnapshotService {
                cluster: cluster.clone(),
                lease: Arc::clone(&deps.lease),
                store: deps.snapshots,
            },
        ))
        .add_service(v1::repository_server::RepositoryServer::new(
            crate::ops::repository::RepositoryOperations {
                cluster: cluster.clone(),
                lease: Arc::clone(&deps.lease),
                backups: deps.backups.clone(),
                setup: deps.repository_setup.clone(),
                restores: deps.restores.clone(),
                running: tokio::sync::Mutex::default(),
            },
        ))
        .add_service(v1::restores_server::RestoresServer::new(
            grpc::restores::RestoreService {
                cluster: cluster.clone(),
                lease: Arc::clone(&deps.lease),
                planner: deps.restores,
            },
        ))
        .add_service(v1::upgrades_server::UpgradesServer::new(
            grpc::upgrades::UpgradeService {
                cluster: cluster.clone(),
                lease: Arc::clone(&deps.lease),
            },
        ))
        .add_service(v1::site_roles_server::SiteRolesServer::new(
            grpc::site_roles::SiteRoleService {
                validator: Arc::clone(&deps.validator),
                cluster: cluster.clone(),
                lease: Arc::clone(&deps.lease),
            },
        ))
        .add_service(v1::drills_server::DrillsServer::new(
            grpc::drills::DrillService {
                cluster: cluster.clone(),
                lease: Arc::clone(&deps.lease),
            },
        ))
        .add_service(v1::scrubs_server::ScrubsServer::new(
            grpc::scrubs::ScrubService {
                cluster: cluster.clone(),
                lease: Arc::clone(&deps.lease),
            },
        ))
        .add_service(v1::planned_server::PlannedServer::new(
            grpc::planned::PlannedService {
                local: Arc::clone(&deps.local),
                cluster: cluster.clone(),
                lease: Arc::clone(&deps.lease),
                forecast: Arc::clone(&deps.forecast),
            },
        ));
    let sites = v1::sites_server::SitesServer::new(grpc::sites::SiteService {
        pairing: crate::ops::sites::SitePairing {
            cluster: cluster.clone(),
            lease: Arc::clone(&deps.lease),
            key: crate::peer::site::SiteKey::new(&options.secret),
            roles: deps.replication_roles,
        },
    });
    routes.add_service(sites.max_decoding_message_size(crate::peer::site::MAX_MESSAGE_BYTES));
    routes
        .add_service(grpc::access::service(cluster.clone()))
        .add_service(grpc::enrollment::service(
            cluster.clone(),
            options.access.enrollment.clone(),
            options.tls.clone(),
        ))
        .add_service(grpc::audit::service(cluster.clone(), deps.audit))
        .add_service(grpc::certificates::service(
            cluster.clone(),
            options.secret.clone(),
        ));
    let admin = v1::admin_server::AdminServer::new(grpc::admin::AdminService {
        cluster,
        lease: deps.lease,
        local: deps.local,
        validator: deps.validator,
        forecast: deps.forecast,
        backups: deps.backups,
        surveyor,
    });
    routes.add_service(admin.clone());
    (deps.extend)(&mut routes);
    let admin_only = tonic::service::Routes::new(admin);
    Ok((
        routes.routes().prepare().into_axum_router(),
        admin_only.prepare().into_axum_router(),
    ))
}
