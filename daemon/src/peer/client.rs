//! Client for the peer service: reports, forwarded commands and lease renewals.
//!
//! Every call has a timeout and none is retried here; callers try again on their next iteration.

use std::collections::BTreeMap;
use std::future::Future;
use std::time::Duration;

use cluster_core::base::wal::tail::WalTail;
use cluster_core::cluster::state::Identity;
use cluster_core::features::failover::callers::ROUND_TRIP_LIMIT;
use cluster_core::{Command, MemberName, MemberReport, Rejected, Settings};
use cluster_proto::v1;
use cluster_proto::v1::peer_client::PeerClient;
use parking_lot::Mutex;
use tonic::Request;
use tonic::transport::{Channel, Endpoint};

use super::handshake::{self, Content};
use super::messages::{MergedView, NotLeader, ProposeError, RenewAnswer, RenewRequest};
use super::wire;
use crate::sys::secret::{Call, ClusterSecret};
use crate::sys::tls::Connector;

/// Connect timeout and keep-alive interval; a dead connection is dropped after twice this. Short
/// compared with any lease, so that a host that returns is reached again promptly.
const CONNECTION_TIMEOUT: Duration = Duration::from_millis(500);

type Client = PeerClient<Channel>;

/// Why a call to another member failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The connection could not be made or was lost.
    #[error("could not reach {to} at {address}: {why}")]
    Unreachable {
        /// The called member.
        to: MemberName,
        /// Its gRPC address.
        address: String,
        /// The transport error.
        why: String,
        /// The request never left this host.
        before_sending: bool,
    },
    /// The call timed out.
    #[error("{to} did not answer within {limit:?}")]
    TimedOut {
        /// The called member.
        to: MemberName,
        /// The timeout.
        limit: Duration,
    },
    /// The member is not the leader.
    #[error(transparent)]
    NotLeader(#[from] NotLeader),
    /// The member rejected the call.
    #[error("{to} rejected the request: {why}")]
    Refused {
        /// The called member.
        to: MemberName,
        /// The member's error message.
        why: String,
    },
    /// The answer could not be decoded.
    #[error("could not decode the answer from {to}")]
    Wire {
        /// The called member.
        to: MemberName,
        /// The decoding error.
        source: wire::Error,
    },
}

/// The recipient of a call.
#[derive(Clone, Copy, Debug)]
pub struct Target<'a> {
    /// Identity of the cluster.
    pub identity: &'a Identity,
    /// The member's name; a different member at the same address rejects the call.
    pub name: &'a MemberName,
    /// Its gRPC address, `host:port`.
    pub address: &'a str,
}

/// The client side of the peer service. Share it in an `Arc`.
pub struct Peers {
    me: MemberName,
    pub(crate) secret: ClusterSecret,
    pub(crate) tls: Option<Connector>,
    channels: Mutex<BTreeMap<String, Channel>>,
    connection_timeout: Duration,
}

impl Peers {
    /// Creates a client that calls as member `me`.
    pub fn new(me: MemberName, secret: ClusterSecret, tls: Option<Connector>) -> Peers {
        Peers {
            me,
            secret,
            tls,
            channels: Mutex::default(),
            connection_timeout: CONNECTION_TIMEOUT,
        }
    }

    /// A client for large or slow calls. It has its own connections, so that it delays no lease renewal.
    pub fn for_bulk_calls(&self) -> Peers {
        Peers {
            connection_timeout: Duration::from_secs(5),
            ..Peers::new(self.me.clone(), self.secret.clone(), self.tls.clone())
        }
    }

    /// Sends this member's report to the leader and returns the leader's view of all members.
    ///
    /// # Errors
    /// No usable answer within `limit`, or the member is not the leader.
    pub async fn report(
        &self,
        to: Target<'_>,
        report: &MemberReport,
        limit: Duration,
    ) -> Result<MergedView, Error> {
        let body = v1::ReportRequest {
            header: Some(self.header(to)),
            report: Some(wire::encode_report(report)),
        };
        let send = |mut client: Client, request: Request<v1::ReportRequest>| async move {
            client.report(request).await
        };
        let reply = self.call(to, "Peer/Report", body, limit, send).await?;
        match reply.answer {
            Some(v1::report_reply::Answer::View(view)) => {
                wire::decode_view(view).map_err(|source| decode_error(to, source))
            }
            Some(v1::report_reply::Answer::NotLeader(not_leader)) => {
                Err(Error::NotLeader(wire::decode_not_leader(not_leader)))
            }
            None => Err(decode_error(to, wire::Error::Missing("answer"))),
        }
    }

    /// Forwards a command to the leader and returns once it is applied there.
    ///
    /// # Errors
    /// The command was rejected or not proposed. The outcome is unknown whenever the request may
    /// have arrived.
    pub async fn propose(
        &self,
        to: Target<'_>,
        command: &Command,
        limit: Duration,
    ) -> Result<(), ProposeError> {
        let (version, command) = wire::encode_command(command);
        let body = v1::ProposeRequest {
            header: Some(self.header(to)),
            version,
            command,
        };
        let send = |mut client: Client, request: Request<v1::ProposeRequest>| async move {
            client.propose(request).await
        };
        let answer = self.call(to, "Peer/Propose", body, limit, send).await;
        match answer.map(|reply| reply.answer) {
            Ok(Some(v1::propose_reply::Answer::Applied(_))) => Ok(()),
            Ok(Some(v1::propose_reply::Answer::Rejected(message))) => {
                Err(ProposeError::Rejected(Rejected::Refused(message)))
            }
            Ok(Some(v1::propose_reply::Answer::NotLeader(not_leader))) => {
                Err(ProposeError::NoLeader(not_leader.why))
            }
            Ok(Some(v1::propose_reply::Answer::Unknown(_)) | None) => Err(ProposeError::Unknown),
            Err(
                error @ (Error::Refused { .. }
                | Error::Unreachable {
                    before_sending: true,
                    ..
                }),
            ) => Err(ProposeError::NoLeader(error.to_string())),
            Err(_) => Err(ProposeError::Unknown),
        }
    }

    /// Asks the leader to renew the lease. The caller reads its clock *before* this.
    ///
    /// # Errors
    /// No usable answer within `limit`.
    pub async fn renew(
        &self,
        to: Target<'_>,
        renewal: &RenewRequest,
        limit: Duration,
    ) -> Result<RenewAnswer, Error> {
        let body = v1::RenewRequest {
            header: Some(self.header(to)),
            epoch: renewal.epoch.0,
            incarnation: renewal.incarnation.0,
            attempt: renewal.attempt.clone(),
        };
        let send = |mut client: Client, request: Request<v1::RenewRequest>| async move {
            client.renew(request).await
        };
        let reply = self.call(to, "Peer/Renew", body, limit, send).await?;
        wire::decode_renewal_answer(&renewal.attempt, reply)
            .map_err(|source| decode_error(to, source))
    }

    /// Returns the problems that the member's PostgreSQL finds in the parameters.
    ///
    /// # Errors
    /// No usable answer within `limit`.
    pub async fn try_parameters(
        &self,
        to: Target<'_>,
        settings: &Settings,
        limit: Duration,
    ) -> Result<Vec<String>, Error> {
        let (version, settings) = wire::encode_for_validation(settings);
        let body = v1::TryParametersRequest {
            header: Some(self.header(to)),
            version,
            settings,
        };
        let send = |mut client: Client, request: Request<v1::TryParametersRequest>| async move {
            client.try_parameters(request).await
        };
        let reply = self
            .call(to, "Peer/TryParameters", body, limit, send)
            .await?;
        Ok(reply.problems)
    }

    /// Returns the first bytes of `tail` from the member's files.
    ///
    /// # Errors
    /// No usable answer within `limit`.
    pub async fn read_wal(
        &self,
        to: Target<'_>,
        tail: WalTail,
        limit: Duration,
    ) -> Result<Vec<u8>, Error> {
        let body = v1::ReadWalRequest {
            header: Some(self.header(to)),
            timeline: tail.timeline.0,
            from: tail.from.0,
            until: tail.until.0,
        };
        let send = |mut client: Client, request: Request<v1::ReadWalRequest>| async move {
            client.read_wal(request).await
        };
        Ok(self.call(to, "Peer/ReadWal", body, limit, send).await?.data)
    }

    /// Reads a part of the new catalogs of an upgrade.
    ///
    /// # Errors
    /// No usable answer within `limit`.
    pub async fn read_upgrade_package(
        &self,
        to: Target<'_>,
        offset: u64,
        limit: Duration,
    ) -> Result<Vec<u8>, Error> {
        let header = Some(self.header(to));
        let body = v1::ReadUpgradePackageRequest { header, offset };
        let send =
            |mut client: Client, request| async move { client.read_upgrade_package(request).await };
        Ok(self
            .call(to, "Peer/ReadUpgradePackage", body, limit, send)
            .await?
            .data)
    }

    /// Sends one step of a comparison of relation files.
    ///
    /// # Errors
    /// No usable answer within `limit`.
    pub async fn compare_files(
        &self,
        to: Target<'_>,
        request: Vec<u8>,
        limit: Duration,
    ) -> Result<Vec<u8>, Error> {
        let body = v1::CompareFilesRequest {
            header: Some(self.header(to)),
            request,
        };
        let send = |mut client: Client, request: Request<v1::CompareFilesRequest>| async move {
            client.compare_files(request).await
        };
        let reply = self
            .call(to, "Peer/CompareFiles", body, limit, send)
            .await?;
        Ok(reply.answer)
    }

    /// Returns the member's instruction for a pooler, once it has changed or a heartbeat is due.
    ///
    /// # Errors
    /// No usable answer within `limit`.
    pub async fn poll_primary(
        &self,
        to: Target<'_>,
        poll: v1::PollPrimaryRequest,
        limit: Duration,
    ) -> Result<v1::PoolerInstruction, Error> {
        let body = v1::PeerPollRequest {
            header: Some(self.header(to)),
            poll: Some(poll),
        };
        let send = |mut client: Client, request: Request<v1::PeerPollRequest>| async move {
            client.poll_primary(request).await
        };
        self.call(to, "Peer/PollPrimary", body, limit, send).await
    }

    fn header(&self, to: Target<'_>) -> v1::PeerHeader {
        v1::PeerHeader {
            cluster_id: to.identity.id.to_string(),
            generation: to.identity.generation.0,
            from: self.me.to_string(),
            to: to.name.to_string(),
        }
    }

    async fn call<M, T, F>(
        &self,
        to: Target<'_>,
        method: &str,
        body: M,
        limit: Duration,
        send: impl FnMut(Client, Request<M>) -> F,
    ) -> Result<T, Error>
    where
        M: Content + Clone,
        F: Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    {
        let call = Call {
            cluster_id: &to.identity.id.0,
            generation: to.identity.generation.0,
            from: self.me.as_str(),
            to: to.name.as_str(),
            method,
        };
        let recipient = (PeerClient::new(self.channel(to)?), to.address);
        let reply = Box::pin(handshake::call(&self.secret, recipient, call, body, send));
        with_timeout(to, limit, reply).await
    }

    /// The channel to this address; connects when first used.
    fn channel(&self, to: Target<'_>) -> Result<Channel, Error> {
        let mut channels = self.channels.lock();
        if let Some(channel) = channels.get(to.address) {
            return Ok(channel.clone());
        }
        let channel = connect_lazily(to.address, self.tls.clone(), self.connection_timeout);
        let channel = channel.map_err(|error| {
            let (to, address) = (to.name.clone(), to.address.to_owned());
            Error::Unreachable {
                to,
                address,
                why: chain(&error),
                before_sending: true,
            }
        })?;
        channels.insert(to.address.to_owned(), channel.clone());
        Ok(channel)
    }
}

/// `limit` is the connect timeout and the keep-alive interval.
pub(crate) fn connect_lazily(
    address: &str,
    tls: Option<Connector>,
    limit: Duration,
) -> Result<Channel, tonic::transport::Error> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?
        .tcp_nodelay(true)
        .tcp_keepalive(Some(Duration::from_secs(5)))
        .http2_keep_alive_interval(limit)
        .keep_alive_timeout(limit.max(ROUND_TRIP_LIMIT))
        .keep_alive_while_idle(false);
    Ok(crate::sys::tls::channel(endpoint, limit, tls.as_ref()))
}

async fn with_timeout<T>(
    to: Target<'_>,
    limit: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, Error> {
    match tokio::time::timeout(limit, call).await {
        Err(_elapsed) => Err(Error::TimedOut {
            to: to.name.clone(),
            limit,
        }),
        Ok(Ok(reply)) => Ok(reply.into_inner()),
        Ok(Err(status)) => Err(classify_status(to, &status)),
    }
}

/// Classifies a gRPC status: codes that the peer sets are rejections, all others are transport
/// failures.
fn classify_status(to: Target<'_>, status: &tonic::Status) -> Error {
    use tonic::Code;
    let name = to.name.clone();
    match status.code() {
        Code::Unauthenticated
        | Code::PermissionDenied
        | Code::FailedPrecondition
        | Code::InvalidArgument
        | Code::Unimplemented => Error::Refused {
            to: name,
            why: status.message().to_owned(),
        },
        _ => Error::Unreachable {
            to: name,
            address: to.address.to_owned(),
            why: chain(status),
            before_sending: never_left(status),
        },
    }
}

/// Whether the connection itself could not be made, so that nothing was sent.
fn never_left(status: &tonic::Status) -> bool {
    anyhow::Chain::new(status).any(|error| error.is::<tonic::ConnectError>())
}

pub(crate) fn chain(error: &(dyn std::error::Error + 'static)) -> String {
    // A `Status` displays its source in debug format.
    let mut text = match error.downcast_ref::<tonic::Status>() {
        Some(status) => status.message().to_owned(),
        None => error.to_string(),
    };
    for cause in anyhow::Chain::new(error).skip(1).map(ToString::to_string) {
        if !text.ends_with(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

fn decode_error(to: Target<'_>, source: wire::Error) -> Error {
    Error::Wire {
        to: to.name.clone(),
        source,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transport_error_is_shown_without_debug_formatting() {
        let mut status = tonic::Status::unavailable("tcp connect error");
        status.set_source(std::sync::Arc::new(std::io::Error::other("refused")));
        assert_eq!(chain(&status), "tcp connect error: refused");
    }
}
