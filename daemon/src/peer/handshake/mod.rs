//! Authenticates every call between members with the cluster secret.
//!
//! A call carries a ticket: a nonce (see [`crate::sys::replay`]) and a digest of the call, signed
//! together. The recipient can therefore refuse it before reading the body. A sender that lacks the
//! recipient's challenge gets it with the refusal and repeats the call at once.
//!
//! Replies and the messages of an open stream are not signed, so this does not replace TLS.

mod content;
#[cfg(test)]
mod tests;

use std::time::Duration;

use cluster_core::NodeId;
use cluster_core::cluster::feature_version::TooOld;
use parking_lot::Mutex;
use ring::digest;
use tokio::time::Instant;
use tonic::metadata::MetadataMap;
use tonic::service::Interceptor;
use tonic::{Code, Request, Response, Status};

use crate::sys::replay::{Nonce, NotFresh};
use crate::sys::secret::{Call, ClusterSecret};

pub use content::Content;

/// gRPC metadata key of the ticket: `SIGNATURE:CHALLENGE:SESSION:COUNTER:NODE:DIGEST:FROM`.
pub const TICKET_KEY: &str = "clusterd-ticket";
/// gRPC metadata key of the challenge, in a refusal with the code `ABORTED`.
pub const CHALLENGE_KEY: &str = "clusterd-challenge";
/// What release 0.1.0 sends instead of a ticket.
const OLD_PROOF_KEY: &str = "clusterd-proof";

/// The first attempt may lack the challenge, and the challenge may change before the second.
const MAX_ATTEMPTS: u32 = 3;
/// Limits log volume: a member with the wrong secret calls many times a second.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Calls the member at `address` through `send`. The call is repeated only if it was refused
/// unprocessed for lack of the current challenge. The caller applies the timeout.
///
/// # Errors
/// The status of the last attempt.
pub async fn call<C, M, T, F>(
    secret: &ClusterSecret,
    (client, address): (C, &str),
    call: Call<'_>,
    message: M,
    mut send: impl FnMut(C, Request<M>) -> F,
) -> Result<Response<T>, Status>
where
    C: Clone,
    M: Content + Clone,
    F: Future<Output = Result<Response<T>, Status>>,
{
    let mut attempt = 0;
    loop {
        attempt += 1;
        let request = sign(secret, address, &call, message.clone())?;
        let status = match Box::pin(send(client.clone(), request)).await {
            Ok(response) => return Ok(response),
            Err(status) => status,
        };
        let challenge = text(status.metadata(), CHALLENGE_KEY);
        if let Some(challenge) = challenge.and_then(|challenge| challenge.parse().ok()) {
            secret.replay().learn(address, challenge);
            if attempt < MAX_ATTEMPTS {
                continue;
            }
        } else if status.code() == Code::Unauthenticated {
            log_refused(address, &status);
        }
        return Err(status);
    }
}

/// Builds the request for one attempt.
///
/// # Errors
/// The caller's name is not valid gRPC metadata.
pub fn sign<M: Content>(
    secret: &ClusterSecret,
    address: &str,
    call: &Call<'_>,
    message: M,
) -> Result<Request<M>, Status> {
    let replay = secret.replay();
    let nonce = replay.nonce_for(address);
    let challenge = nonce.challenge.map(|challenge| challenge.to_string());
    let fields = format!(
        "{}:{}:{}:{}:{}:{}",
        challenge.unwrap_or_default(),
        nonce.session,
        nonce.counter,
        replay.node(),
        digest_of(call, &message),
        call.from
    );
    let ticket = format!("{}:{fields}", secret.sign(&signed_text(&fields)));
    let mut request = Request::new(message);
    insert(request.metadata_mut(), TICKET_KEY, &ticket)?;
    Ok(request)
}

/// Authenticates a unary call, and returns the caller's node id if it has stated one.
///
/// # Errors
/// The refusal to return to the caller.
pub fn verify<M: Content>(
    secret: &ClusterSecret,
    request: &Request<M>,
    call: &Call<'_>,
) -> Result<Option<NodeId>, Status> {
    Credential::accept(secret, request.metadata())?.verify(call, request.get_ref())
}

/// A ticket whose signature has been verified.
#[derive(Clone, Debug)]
pub struct Credential {
    nonce: Nonce,
    node: u64,
    digest: String,
}

impl Credential {
    /// Reads the credential of a call and uses up its nonce.
    ///
    /// # Errors
    /// The refusal to return to the caller.
    pub fn accept(secret: &ClusterSecret, metadata: &MetadataMap) -> Result<Credential, Status> {
        let ticket = read(secret, metadata)?;
        secret.replay().accept(ticket.nonce).map_err(not_fresh)?;
        Ok(ticket)
    }

    /// Checks that the credential was made for this call and message, and returns the caller's node
    /// id if it has stated one.
    ///
    /// # Errors
    /// The refusal to return to the caller.
    pub fn verify(
        &self,
        call: &Call<'_>,
        message: &impl Content,
    ) -> Result<Option<NodeId>, Status> {
        if self.digest != digest_of(call, message) {
            return Err(Status::unauthenticated(
                "the request differs from the one that was signed",
            ));
        }
        Ok((self.node != 0).then_some(NodeId(self.node)))
    }
}

/// Refuses an unauthenticated call before its body is read. The handler still has to [`verify`] it.
#[derive(Clone, Debug)]
pub struct Precheck(pub ClusterSecret);

impl Interceptor for Precheck {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        let ticket = read(&self.0, request.metadata())?;
        self.0.replay().check(ticket.nonce).map_err(not_fresh)?;
        Ok(request)
    }
}

fn read(secret: &ClusterSecret, metadata: &MetadataMap) -> Result<Credential, Status> {
    let Some(ticket) = text(metadata, TICKET_KEY) else {
        return Err(if metadata.contains_key(OLD_PROOF_KEY) {
            too_old()
        } else {
            Status::unauthenticated(
                "only members may make this call; it is not signed with the cluster secret",
            )
        });
    };
    let (signature, fields) = ticket.split_once(':').unwrap_or_default();
    if !secret.verify(&signed_text(fields), signature) {
        return Err(mismatch(fields.rsplit(':').next().unwrap_or_default()));
    }
    parse(fields).ok_or_else(|| Status::unauthenticated("the ticket is malformed"))
}

fn parse(fields: &str) -> Option<Credential> {
    let mut fields = fields.split(':');
    let nonce = Nonce {
        challenge: fields.next()?.parse().ok(),
        session: fields.next()?.parse().ok()?,
        counter: fields.next()?.parse().ok()?,
    };
    Some(Credential {
        nonce,
        node: fields.next()?.parse().ok()?,
        digest: fields.next()?.to_owned(),
    })
}

/// The prefix keeps the signature of a ticket apart from others made with the secret.
fn signed_text(fields: &str) -> String {
    format!("ticket 1:{fields}")
}

fn digest_of(call: &Call<'_>, message: &impl Content) -> String {
    let mut context = digest::Context::new(&digest::SHA256);
    let mut add = |field: &[u8]| {
        context.update(&(field.len() as u64).to_be_bytes());
        context.update(field);
    };
    add(call.to_string().as_bytes());
    message.content(&mut add);
    hex::encode(context.finish())
}

fn text<'a>(metadata: &'a MetadataMap, key: &str) -> Option<&'a str> {
    metadata.get(key)?.to_str().ok()
}

fn insert(metadata: &mut MetadataMap, key: &'static str, value: &str) -> Result<(), Status> {
    let value = value
        .parse()
        .map_err(|_| Status::internal(format!("{key} is not valid gRPC metadata")))?;
    metadata.insert(key, value);
    Ok(())
}

fn not_fresh(cause: NotFresh) -> Status {
    static LOGGED: LogLimit = LogLimit::new();
    match cause {
        NotFresh::Expired(challenge) => {
            let mut status = Status::aborted("the call is not signed for the current challenge");
            let inserted = insert(status.metadata_mut(), CHALLENGE_KEY, &challenge.to_string());
            inserted.err().unwrap_or(status)
        }
        NotFresh::Replayed => {
            if LOGGED.is_due() {
                tracing::warn!(
                    reason = "call-replayed",
                    "rejected a copy of an earlier call between members"
                );
            }
            Status::unauthenticated("the call is a replay of an earlier one")
        }
    }
}

fn too_old() -> Status {
    static LOGGED: LogLimit = LogLimit::new();
    if LOGGED.is_due() {
        tracing::warn!(
            reason = "member-too-old",
            "rejected a call from another host: {TooOld}"
        );
    }
    Status::unauthenticated(format!("the calling host is refused: {TooOld}"))
}

fn mismatch(from: &str) -> Status {
    static LOGGED: LogLimit = LogLimit::new();
    if LOGGED.is_due() {
        tracing::warn!(
            from = printable(from, 64),
            reason = "secret-mismatch",
            "rejected a call made with a different cluster secret; the caller's security.cluster_secret must be this member's cluster_secret or alternate_cluster_secret"
        );
    }
    Status::unauthenticated("the caller's cluster secret does not match (compare the secret files)")
}

fn log_refused(address: &str, status: &Status) {
    static LOGGED: LogLimit = LogLimit::new();
    if LOGGED.is_due() {
        tracing::warn!(
            address,
            cause = printable(status.message(), 200),
            reason = "secret-mismatch",
            "another member did not accept this member's credentials; compare security.cluster_secret, the TLS settings and the clusterd versions"
        );
    }
}

/// Unauthenticated text may contain anything.
fn printable(text: &str, max_chars: usize) -> String {
    let chars = text.chars().filter(|char| !char.is_control());
    chars.take(max_chars).collect()
}

/// When one kind of message was last logged.
struct LogLimit(Mutex<Option<Instant>>);

impl LogLimit {
    const fn new() -> LogLimit {
        LogLimit(Mutex::new(None))
    }

    fn is_due(&self) -> bool {
        let mut logged = self.0.lock();
        let is_due = logged.is_none_or(|at| at.elapsed() >= LOG_INTERVAL);
        if is_due {
            *logged = Some(Instant::now());
        }
        is_due
    }
}
