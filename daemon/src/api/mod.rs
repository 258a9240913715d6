//! The network API: an HTTP listener for proxies and dashboards, and a gRPC listener for members
//! and operators.
//!
//! Handlers only translate requests and read the local status; they make no decisions.

pub mod grpc;
pub mod http;
pub mod metrics;
pub mod ui;

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::ServiceExt;
use axum::extract::Request;
use axum::http::HeaderMap;
use axum_server::tls_rustls::{RustlsAcceptor, RustlsConfig};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use cluster_proto::v1;
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::watch;
use tonic::service::RoutesBuilder;
use tonic::transport::server::TcpIncoming;
use tower::util::MapRequest;

use crate::backup::control::{BackupControl, RestoreControl};
use crate::ops::handoff::report::HandoffContext;
use crate::ops::local_control::LocalControl;
use crate::peer::messages::PeerBackend;
use crate::status::model::{FailoverForecast, LeaseView, LocalStatus, Propose, ValidateSettings};
use crate::sys::secret::{AdminToken, ClusterSecret};
use crate::sys::tls::{HttpClientAuth, Tls};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// How long open connections may take to finish at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// The error for a write to a member that has no admin token.
pub const NO_TOKEN_CONFIGURED: &str = "this member does not accept changes because no admin token is configured (set \
 `security.admin_token_file` in its configuration file)";

/// The gRPC error for a write from an address outside the allowlist.
const ADDRESS_NOT_ALLOWED: &str = "changes are not allowed from this address (see `security.write_allowlist` in this member's \
 configuration file)";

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
    pub tls: Option<Tls>,
    /// The admin token. Without one, all changes are rejected.
    pub token: Option<AdminToken>,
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
    /// Reads the upstream cluster's repository; `None` if none is configured.
    pub upstream: Option<crate::backup::BackupCli>,
    /// The snapshot files on this member.
    pub snapshots: crate::ops::snapshots::SnapshotStore,
    /// The roles that a paired site logs in with; `None` on a witness.
    pub replication_roles: Option<crate::ops::sites::ReplicationRoles>,
    /// Adds further gRPC services, such as Raft's.
    pub extend: Box<dyn FnOnce(&mut RoutesBuilder) + Send>,
}

impl Dependencies {
    fn handoffs(&self, cluster: &crate::ops::handle::ClusterHandle) -> HandoffContext {
        HandoffContext {
            cluster: cluster.clone(),
            lease: Arc::clone(&self.lease),
            upstream: self.upstream.clone(),
        }
    }
}

/// A listener could not be opened or has failed.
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
    /// The HTTP server failed.
    #[error("the {0} listener failed")]
    Http(&'static str, #[source] io::Error),
    /// The gRPC server failed.
    #[error("the gRPC listener failed")]
    Grpc(#[from] tonic::transport::Error),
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
/// A listener could not be bound or has failed.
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
    /// A listener has failed.
    pub async fn serve(
        self,
        options: Options,
        deps: Dependencies,
        shutdown: watch::Receiver<bool>,
    ) -> Result<(), Error> {
        let cluster = crate::ops::handle::ClusterHandle::new(
            deps.local_status.clone(),
            Arc::clone(&deps.propose),
        );
        let subscribers = crate::status::events::Subscribers::new(deps.local_status.clone());
        let http = http::HttpState {
            handoffs: deps.handoffs(&cluster),
            cluster: cluster.clone(),
            subscribers: subscribers.clone(),
            lease: Arc::clone(&deps.lease),
            forecast: Arc::clone(&deps.forecast),
            validator: Arc::clone(&deps.validator),
            token: options.token.clone(),
            is_https: options.tls.is_some(),
            writers_need_certificate: options
                .tls
                .as_ref()
                .is_some_and(|tls| tls.http_client_auth() != HttpClientAuth::None),
            headers: options.headers.clone(),
            snapshots: deps.snapshots.clone(),
        };
        let services = (cluster, subscribers);
        let grpc = serve_grpc(
            self.grpc,
            self.local,
            &options,
            deps,
            services,
            stopped(shutdown.clone()),
        );
        let http = serve_http(self.http, http, options.tls.clone(), stopped(shutdown));
        tokio::try_join!(http, grpc).map(|_| ())
    }
}

async fn stopped(mut shutdown: watch::Receiver<bool>) {
    // A dropped sender means that the runtime has exited, so stop in that case too.
    let _ = shutdown.wait_for(|stop| *stop).await;
}

async fn serve_http(
    listener: TcpListener,
    http: http::HttpState,
    tls: Option<Tls>,
    stop: impl Future<Output = ()> + Send + 'static,
) -> Result<(), Error> {
    let failed = |error| Error::Http("HTTP", error);
    let listener = listener.into_std().map_err(failed)?;
    // A layer that changes the path must wrap the router, because `Router::layer` runs after routing.
    let service = MapRequest::new(http::router(Arc::new(http)), http::collapse_leading_slashes);
    let service =
        ServiceExt::<Request<_>>::into_make_service_with_connect_info::<SocketAddr>(service);
    let handle = axum_server::Handle::new();
    let stopping = {
        let handle = handle.clone();
        tokio::spawn(async move {
            stop.await;
            handle.graceful_shutdown(Some(DRAIN_TIMEOUT));
        })
    };
    let result = match tls {
        None => {
            let server = axum_server::from_tcp(listener).map_err(failed)?;
            server.handle(handle).serve(service).await
        }
        Some(tls) => {
            let config = RustlsConfig::from_config(tls.http_server());
            let acceptor = http::ClientCertAcceptor(RustlsAcceptor::new(config));
            let server = axum_server::from_tcp(listener).map_err(failed)?;
            let server = server.acceptor(acceptor).handle(handle);
            server.serve(service).await
        }
    };
    stopping.abort();
    result.map_err(failed)
}

async fn serve_grpc(
    listener: TcpListener,
    local: Option<UnixListener>,
    options: &Options,
    deps: Dependencies,
    (cluster, subscribers): (
        crate::ops::handle::ClusterHandle,
        crate::status::events::Subscribers,
    ),
    stop: impl Future<Output = ()>,
) -> Result<(), Error> {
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
    routes.add_service(v1::handoffs_server::HandoffsServer::new(
        grpc::handoffs::HandoffService {
            context: deps.handoffs(&cluster),
            token: options.token.clone(),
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
        .add_service(v1::peer_server::PeerServer::new(
            grpc::peer::PeerService::new(cluster.clone(), options.secret.clone(), deps.peer),
        ))
        .add_service(v1::snapshots_server::SnapshotsServer::new(
            grpc::snapshots::SnapshotService {
                cluster: cluster.clone(),
                lease: Arc::clone(&deps.lease),
                store: deps.snapshots,
                token: options.token.clone(),
            },
        ))
        .add_service(v1::restores_server::RestoresServer::new(
            grpc::restores::RestoreService {
                cluster: cluster.clone(),
                lease: Arc::clone(&deps.lease),
                planner: deps.restores,
                token: options.token.clone(),
            },
        ))
        .add_service(v1::site_roles_server::SiteRolesServer::new(
            grpc::site_roles::SiteRoleService {
                validator: Arc::clone(&deps.validator),
                cluster: cluster.clone(),
                lease: Arc::clone(&deps.lease),
                token: options.token.clone(),
            },
        ))
        .add_service(v1::drills_server::DrillsServer::new(
            grpc::drills::DrillService {
                cluster: cluster.clone(),
                lease: Arc::clone(&deps.lease),
                token: options.token.clone(),
            },
        ))
        .add_service(v1::scrubs_server::ScrubsServer::new(
            grpc::scrubs::ScrubService {
                cluster: cluster.clone(),
                lease: Arc::clone(&deps.lease),
                token: options.token.clone(),
            },
        ))
        .add_service(v1::planned_server::PlannedServer::new(
            grpc::planned::PlannedService {
                cluster: cluster.clone(),
                lease: Arc::clone(&deps.lease),
                forecast: Arc::clone(&deps.forecast),
                token: options.token.clone(),
            },
        ));
    let sites = v1::sites_server::SitesServer::new(grpc::sites::SiteService {
        pairing: crate::ops::sites::SitePairing {
            cluster: cluster.clone(),
            lease: Arc::clone(&deps.lease),
            key: crate::peer::site::SiteKey::new(&options.secret),
            roles: deps.replication_roles,
        },
        token: options.token.clone(),
    });
    routes.add_service(sites.max_decoding_message_size(crate::peer::site::MAX_MESSAGE_BYTES));
    let admin = v1::admin_server::AdminServer::new(grpc::admin::AdminService {
        cluster,
        lease: deps.lease,
        local: deps.local,
        validator: deps.validator,
        forecast: deps.forecast,
        backups: deps.backups,
        token: options.token.clone(),
    });
    routes.add_service(admin.clone());
    (deps.extend)(&mut routes);
    let mut server = tonic::transport::Server::builder()
        .http2_keepalive_interval(Some(Duration::from_secs(5)))
        .http2_keepalive_timeout(Some(Duration::from_secs(5)));
    if let Some(tls) = &options.tls {
        server = server.tls_config(tls.grpc_server())?;
    }
    let serving = server
        .add_routes(routes.routes())
        .serve_with_incoming(TcpIncoming::from(listener).with_nodelay(Some(true)));
    // Watch streams never end on their own, so gRPC connections are not drained.
    tokio::select! {
        result = serving => result.map_err(Error::from),
        result = grpc::local_socket::serve(local, admin) => result.map_err(Error::from),
        () = stop => Ok(()),
    }
}

/// Extracts the password from an `Authorization: Basic …` header (RFC 7617), ignoring the user
/// name. Clients written for Patroni authenticate this way.
fn basic_password(header: &str) -> Option<String> {
    let (scheme, encoded) = header.trim().split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let decoded = BASE64_STANDARD.decode(encoded.trim()).ok()?;
    let text = String::from_utf8(decoded).ok()?;
    text.split_once(':')
        .map(|(_, password)| password.to_owned())
}

/// Extracts the token from an `Authorization: Bearer TOKEN` header.
fn bearer_token(header: &str) -> Option<&str> {
    let (scheme, token) = header.trim().split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}
