//! Talks to the cluster: any member answers, and one that has a quorum is preferred.
//!
//! Repeated are reads, and `Ask`, whose request id is chosen here: asking again with the same id does
//! nothing twice. Every other change goes to one member that could be connected to, and is never sent
//! again.

use std::future::Future;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cluster_core::model::address::Address;
use cluster_proto::v1;
use cluster_proto::v1::admin_client::AdminClient;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Request, Status};

use crate::exit::{Kind, Stop};
use crate::places::Places;
use crate::quorum;

/// How long one member may take to be connected to.
const CONNECT_LIMIT: Duration = Duration::from_millis(1500);
/// How long one member may take to answer a read.
const READ_LIMIT: Duration = Duration::from_secs(3);
/// How long one member may take to answer a short change.
const CHANGE_LIMIT: Duration = Duration::from_secs(20);

/// The generated client over one connection.
pub type Admin = AdminClient<Channel>;

/// The cluster, by way of any of its members.
#[derive(Clone)]
pub struct Client {
    places: Places,
    route: Route,
    /// The last view was stale, and the warning has been printed.
    was_stale: Arc<AtomicBool>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Route {
    /// The member with the best view.
    Cluster,
    /// One member over TCP, with or without a quorum.
    Direct,
    /// The admin socket of the member on this host.
    Socket,
}

impl Client {
    /// Connects to nobody yet.
    pub fn new(places: Places) -> Self {
        Self {
            places,
            route: Route::Cluster,
            was_stale: Arc::default(),
        }
    }

    /// A client of one particular member.
    pub fn direct(places: Places) -> Self {
        Self {
            route: Route::Direct,
            ..Self::new(places)
        }
    }

    /// A client of the daemon that listens on this Unix socket.
    pub fn on_socket(path: &Path) -> Self {
        let places = Places {
            endpoints: vec![path.display().to_string()],
            token: None,
            tls: None,
        };
        Self {
            route: Route::Socket,
            ..Self::new(places)
        }
    }

    /// Chooses a member, and warns on stderr when its view becomes stale.
    async fn best(&self) -> Result<(String, v1::Status), Stop> {
        let (address, status) = quorum::best_member(self).await?;
        let is_stale = quorum::is_stale(&status);
        if !self.was_stale.swap(is_stale, Ordering::Relaxed) && is_stale {
            eprintln!(
                "clusterctl: warning: stale view: {} reaches only {} of {} voters",
                status.answered_by, status.voters_up, status.voters_total
            );
        }
        Ok((address, status))
    }

    /// The status according to the member with the best view.
    ///
    /// # Errors
    /// No member answered.
    pub async fn status(&self) -> Result<v1::Status, Stop> {
        Ok(self.best().await?.1)
    }

    /// The endpoints, starting with the member that has the best view.
    ///
    /// # Errors
    /// No member answered.
    pub async fn best_first(&self) -> Result<Vec<String>, Stop> {
        let mut order = self.places.endpoints.clone();
        if self.route == Route::Cluster {
            let (best, _) = self.best().await?;
            order.sort_by_key(|address| *address != best);
        }
        Ok(order)
    }

    pub(crate) async fn status_of(&self, address: &str) -> Result<v1::Status, Stop> {
        let mut admin = self.connect(address).await?;
        bounded_read(address, admin.get_status(v1::GetStatusRequest {})).await
    }

    /// Where it looks.
    pub fn endpoints(&self) -> &[String] {
        &self.places.endpoints
    }

    /// The token that changes need, to be kept out of what is written.
    pub fn token(&self) -> Option<&str> {
        self.places.token.as_deref()
    }

    /// Connects to one member.
    ///
    /// # Errors
    /// It cannot be reached, or the certificates will not do.
    pub async fn connect(&self, address: &str) -> Result<Admin, Stop> {
        self.channel(address).await.map(AdminClient::new)
    }

    /// A connection to one member, for any of its services.
    ///
    /// # Errors
    /// It cannot be reached, or the certificates will not do.
    pub async fn channel(&self, address: &str) -> Result<Channel, Stop> {
        let unreachable = |why: String| Stop::new(Kind::Unreachable, format!("{address}: {why}"));
        let scheme = if self.route == Route::Socket {
            "unix"
        } else if self.places.tls.is_some() {
            "https"
        } else {
            "http"
        };
        let mut endpoint = Endpoint::from_shared(format!("{scheme}://{address}"))
            .map_err(|error| Stop::new(Kind::Usage, format!("{address}: {error}")))?
            .connect_timeout(CONNECT_LIMIT)
            .tcp_nodelay(true)
            .http2_keep_alive_interval(Duration::from_secs(5))
            .keep_alive_timeout(Duration::from_secs(5));
        if let Some(tls) = &self.places.tls {
            let mut config =
                ClientTlsConfig::new().ca_certificate(Certificate::from_pem(&tls.authority));
            // The host of the URI would keep the brackets of an IPv6 address.
            let host = || Some(address.parse::<Address>().ok()?.host().to_owned());
            if let Some(name) = tls.server_name.clone().or_else(host) {
                config = config.domain_name(name);
            }
            if let Some((certificate, key)) = &tls.identity {
                config = config.identity(Identity::from_pem(certificate, key));
            }
            endpoint = endpoint
                .tls_config(config)
                .map_err(|error| Stop::new(Kind::Usage, format!("TLS: {}", chain(&error))))?;
        }
        // The connector's own limit covers TCP only; a frozen member would hang in TLS or HTTP/2.
        match tokio::time::timeout(CONNECT_LIMIT * 2, endpoint.connect()).await {
            Ok(Ok(channel)) => Ok(channel),
            Ok(Err(error)) => Err(unreachable(chain(&error))),
            Err(_) => Err(unreachable("no answer".to_owned())),
        }
    }

    /// Puts the token on a request that changes something.
    ///
    /// # Errors
    /// There is no token, or it cannot be sent.
    pub fn authorised<T>(&self, message: T) -> Result<Request<T>, Stop> {
        if self.route == Route::Socket {
            return Ok(Request::new(message));
        }
        let Some(token) = &self.places.token else {
            return Err(Stop::new(
                Kind::NotAllowed,
                "changes need the cluster's token (--token-file, CLUSTERCTL_TOKEN or token_file)",
            ));
        };
        let value: MetadataValue<Ascii> = format!("Bearer {token}").parse().map_err(|_| {
            Stop::new(
                Kind::Usage,
                "the token holds characters that cannot be sent",
            )
        })?;
        let mut request = Request::new(message);
        request.metadata_mut().insert("authorization", value);
        Ok(request)
    }

    /// Asks members in turn until one answers.
    ///
    /// # Errors
    /// Nobody answered, or somebody's answer is a refusal.
    pub async fn read<T, F, Answer>(&self, call: F) -> Result<T, Stop>
    where
        F: Fn(Admin) -> Answer,
        Answer: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        self.read_on(|channel| call(AdminClient::new(channel)))
            .await
    }

    /// The same, of any service.
    ///
    /// # Errors
    /// As above.
    pub async fn read_on<T, F, Answer>(&self, call: F) -> Result<T, Stop>
    where
        F: Fn(Channel) -> Answer,
        Answer: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        let mut tried = Vec::new();
        for address in &self.best_first().await? {
            let channel = match self.channel(address).await {
                Ok(channel) => channel,
                Err(stop) if stop.kind == Kind::Unreachable => {
                    tried.push(stop.text);
                    continue;
                }
                Err(stop) => return Err(stop),
            };
            match bounded_read(address, call(channel)).await {
                Err(stop) if stop.kind == Kind::Unreachable => tried.push(stop.text),
                answer => return answer,
            }
        }
        Err(nobody(&tried))
    }

    /// Sends a change, with the token, to the first member that can propose it: one that says that it could not has
    /// proposed nothing, and the next is asked. Whatever else happened, it is never sent twice.
    ///
    /// # Errors
    /// There is no token (nobody is asked then), nobody can propose it, it was refused, or its end is unknown.
    pub async fn change<M, T, F, Answer>(
        &self,
        limit: Option<Duration>,
        message: M,
        call: F,
    ) -> Result<T, Stop>
    where
        M: Clone,
        F: Fn(Admin, Request<M>) -> Answer,
        Answer: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        let call = |channel, request| call(AdminClient::new(channel), request);
        self.change_on(limit, message, call).await
    }

    /// The same, of any service.
    ///
    /// # Errors
    /// As above.
    pub async fn change_on<M, T, F, Answer>(
        &self,
        limit: Option<Duration>,
        message: M,
        call: F,
    ) -> Result<T, Stop>
    where
        M: Clone,
        F: Fn(Channel, Request<M>) -> Answer,
        Answer: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        // Without a token nobody is asked.
        self.authorised(message.clone())?;
        let limit = limit.unwrap_or(CHANGE_LIMIT);
        let unknown = |text: String| Err(Stop::new(Kind::TimedOut, text));
        let mut tried = Vec::new();
        for address in &self.best_first().await? {
            let channel = match self.channel(address).await {
                Ok(channel) => channel,
                Err(stop) if stop.kind == Kind::Unreachable => {
                    tried.push(stop.text);
                    continue;
                }
                Err(stop) => return Err(stop),
            };
            let request = self.authorised(message.clone())?;
            match tokio::time::timeout(limit, call(channel, request)).await {
                Ok(Ok(answer)) => return Ok(answer.into_inner()),
                // From the transport, UNAVAILABLE means that the connection broke, and then nobody knows.
                Ok(Err(status)) if is_broken_connection(&status) => {
                    return unknown(format!(
                        "{address}: the connection broke; whether it was done is unknown"
                    ));
                }
                // The contract: from the member it means that nothing was proposed.
                Ok(Err(status)) if status.code() == Code::Unavailable => {
                    tried.push(format!("{address}: {}", status.message()));
                }
                Ok(Err(status)) => return Err(Stop::from_status(&status)),
                Err(_) => {
                    return unknown(format!(
                        "{address}: no answer in time; whether it was done is unknown"
                    ));
                }
            }
        }
        Err(nobody(&tried))
    }
}

/// Waits for the answer to a read. The error is `Unreachable` if another member should be tried.
async fn bounded_read<T>(
    address: &str,
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, Stop> {
    let why = match tokio::time::timeout(READ_LIMIT, call).await {
        Ok(Ok(answer)) => return Ok(answer.into_inner()),
        Ok(Err(status)) if is_elsewhere_better(&status) => status.message().to_owned(),
        Ok(Err(status)) => return Err(Stop::from_status(&status)),
        Err(_) => "connected, but no answer".to_owned(),
    };
    Err(Stop::new(Kind::Unreachable, format!("{address}: {why}")))
}

pub(crate) fn nobody(tried: &[String]) -> Stop {
    Stop::new(
        Kind::Unreachable,
        format!("no member answered ({})", tried.join("; ")),
    )
}

/// Whether another member might know better.
fn is_elsewhere_better(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unavailable | Code::Cancelled | Code::Unknown
    ) || is_broken_connection(status)
}

/// Whether it is the transport's word and not a member's.
pub fn is_broken_connection(status: &Status) -> bool {
    std::error::Error::source(status).is_some()
}

/// An error with its causes; the transport's own text alone says nothing.
fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        next = cause.source();
    }
    text
}
