//! Fetches the paired site's report from whichever of its members answers.

use std::time::Duration;

use cluster_core::features::sites::state::{Pairing, SiteReport};
use cluster_proto::v1;
use cluster_proto::v1::sites_client::SitesClient;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::Code;
use tonic::transport::Channel;

use super::signing::{SiteKey, new_key, open_reply};
use super::{MAX_MESSAGE_BYTES, PollError};
use crate::peer::client::{Peers, chain, connect_lazily};
use crate::sys::tls::{Connector, Weakness};

/// Timeout for the member that answered last, after which all members are asked.
const PREFERRED_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for a new connection and its first answer, over a long link and with TLS.
const SURVEY_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long the Raft leader's answer is awaited after that of a follower.
const LEADER_WAIT: Duration = Duration::from_millis(50);
/// How long a follower or an unverified connection is used before a better one is looked for.
const FOLLOWER_KEPT: Duration = Duration::from_secs(10);
/// An unauthenticated error message is cut to this many characters.
const MAX_ERROR_CHARS: usize = 200;

/// The client for one pairing.
pub struct SiteClient {
    key: SiteKey,
    tls: Option<Connector>,
    pairing: Pairing,
    preferred: Option<Connection>,
}

/// A connection to a member that has answered. It is dropped after any failure, because TCP is slow
/// to notice that a link has returned.
struct Connection {
    channel: Channel,
    tls: Option<Connector>,
    opened_at: Instant,
    is_raft_leader: bool,
    /// The key that its last reply announced.
    new_key: Option<String>,
}

impl Connection {
    fn weakness(&self) -> Option<Weakness> {
        self.tls.as_ref()?.weakness()
    }
}

impl SiteClient {
    /// Creates a client with the secret and the TLS configuration that `peers` uses.
    pub fn new(peers: &Peers, pairing: Pairing) -> SiteClient {
        SiteClient {
            key: SiteKey::new(&peers.secret),
            tls: peers.tls.clone(),
            pairing,
            preferred: None,
        }
    }

    /// Asks the member that answered last and, if it fails, all members concurrently.
    ///
    /// # Errors
    /// No member returned an authentic report. The most specific failure is returned.
    pub async fn fetch(&mut self) -> Result<SiteReport, PollError> {
        let preferred = self.preferred.take().filter(|connection| {
            let is_best = connection.is_raft_leader && connection.weakness().is_none();
            is_best || connection.opened_at.elapsed() < FOLLOWER_KEPT
        });
        let answer = match preferred {
            Some(connection) => self.ask(connection, PREFERRED_TIMEOUT).await.ok(),
            None => None,
        };
        let (report, connection) = match answer {
            Some(answer) => answer,
            None => self.survey().await?,
        };
        self.preferred = Some(connection);
        Ok(report)
    }

    /// The key that replaces the stored one, if the last report announced one. Only the other site's
    /// Raft leader counts, because its members differ during a rotation.
    pub fn new_key(&self) -> Option<String> {
        let connection = self.preferred.as_ref()?;
        let key = connection.new_key.clone();
        key.filter(|_| connection.is_raft_leader)
    }

    /// What the connection that carried the last report lacks, if either site has TLS.
    pub fn weakness(&self) -> Option<Weakness> {
        self.preferred.as_ref()?.weakness()
    }

    /// Asks all members, and prefers the Raft leader, whose state is the most recent.
    async fn survey(&self) -> Result<(SiteReport, Connection), PollError> {
        let mut calls = FuturesUnordered::new();
        for address in &self.pairing.other_peers {
            calls.push(self.connect_and_ask(address));
        }
        let mut failure = PollError::NoAnswer(String::new());
        let mut best = loop {
            match calls.next().await {
                Some(Ok(answer)) => break answer,
                Some(Err(error)) => failure = failure.max(error),
                None => return Err(failure),
            }
        };
        let deadline = Instant::now() + LEADER_WAIT;
        while !best.1.is_raft_leader {
            match timeout_at(deadline, calls.next()).await {
                Ok(Some(Ok(answer))) => best = answer,
                Ok(Some(Err(_))) => {}
                Ok(None) | Err(_) => break,
            }
        }
        Ok(best)
    }

    async fn connect_and_ask(&self, address: &str) -> Result<(SiteReport, Connection), PollError> {
        let cas = &self.pairing.other_cas;
        let tls = self.tls.as_ref().map(|tls| tls.for_paired_site(cas));
        let channel = connect_lazily(address, tls.clone(), SURVEY_TIMEOUT)
            .map_err(|error| PollError::NoAnswer(format!("{address}: {}", chain(&error))))?;
        let connection = Connection {
            channel,
            tls,
            opened_at: Instant::now(),
            is_raft_leader: false,
            new_key: None,
        };
        match self.ask(connection, SURVEY_TIMEOUT).await {
            Err(PollError::NoAnswer(cause)) => {
                Err(PollError::NoAnswer(format!("{address}: {cause}")))
            }
            result => result,
        }
    }

    async fn ask(
        &self,
        mut connection: Connection,
        limit: Duration,
    ) -> Result<(SiteReport, Connection), PollError> {
        let request = self.key.request(&self.pairing);
        let nonce = request.nonce.clone();
        let call = Box::pin(call(connection.channel.clone(), request));
        let reply = timeout(limit, call)
            .await
            .map_err(|_| PollError::NoAnswer("timed out".to_owned()))??;
        let report = open_reply(&self.pairing, &nonce, &reply)?;
        connection.is_raft_leader = reply.is_raft_leader;
        connection.new_key = new_key(&self.pairing, &nonce, &reply);
        Ok((report, connection))
    }
}

async fn call(
    channel: Channel,
    request: v1::SiteReportRequest,
) -> Result<v1::SiteReportReply, PollError> {
    let mut client = SitesClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
    match client.get_site_report(request).await {
        Ok(reply) => Ok(reply.into_inner()),
        Err(status) => Err(match status.code() {
            Code::NotFound => PollError::NotPaired,
            Code::PermissionDenied => PollError::KeyMismatch,
            _ => {
                let text = chain(&status).replace(char::is_control, " ");
                PollError::NoAnswer(text.chars().take(MAX_ERROR_CHARS).collect())
            }
        }),
    }
}
