//! Authentication and authorization of every gRPC and HTTP request. Handlers check no tokens.

pub(crate) mod credentials;
pub(crate) mod denial;
pub(crate) mod origin;
pub(super) mod table;

use axum::http::Extensions;
use cluster_core::features::security::state::access::Role;
use ipnet::IpNet;

use crate::sys::secret::AdminToken;

pub(crate) use origin::Origin;

/// This member's access settings, apart from the admin token and TLS.
#[derive(Clone, Debug, Default)]
pub struct Policy {
    /// A second admin token, accepted during a rotation.
    pub alternate_token: Option<AdminToken>,
    /// Whether everything but health checks requires a role.
    pub require_viewer: bool,
    /// The networks from which changes and sensitive reads are allowed; empty allows all.
    pub write_allowlist: Vec<IpNet>,
    /// What a joining host receives; `None` without an admin token.
    pub enrollment: Option<crate::features::membership::ops::enrollment::Enrollment>,
}

/// The API that a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// The HTTP API.
    Http,
    /// The gRPC services.
    Grpc,
}

/// The class of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A health check.
    Probe,
    /// A read that a viewer may make.
    Read,
    /// A read that needs another role: downloads, logs and the audit log.
    SensitiveRead,
    /// A change, or its dry run.
    Change,
    /// A call from a member or the paired site, which the handler authenticates.
    Member,
    /// An operation that does not exist.
    Unknown,
}

/// Request extension: who sent the request, and what it asks for.
#[derive(Clone, Debug)]
pub struct Caller {
    /// `token:NAME`, `certificate:CN`, `admin-token`, `member-host`, `local-socket` or `anonymous`.
    pub actor: String,
    /// The RPC or route, such as `Admin/Pause` or `PATCH /config`. Printable and bounded.
    pub operation: String,
    /// The class of the operation.
    pub kind: Kind,
    /// The role; `None` without a valid credential.
    pub role: Option<Role>,
    /// When the role ends.
    pub expires_unix_ms: Option<u64>,
    /// Whether `actor` names one token or certificate.
    pub is_named: bool,
}

/// Response extension: the request was refused, for this reason.
#[derive(Clone, Debug)]
pub struct Refusal(pub String);

/// Whether the caller may see parameter values that could be secrets. Only an admin can set them.
pub fn may_see_secrets(extensions: &Extensions) -> bool {
    let caller = extensions.get::<Caller>();
    caller.is_some_and(|caller| caller.role == Some(Role::Admin))
}

/// Returns the requester to record in the history: the name of the token or certificate, if there
/// is one, followed by what the client claims.
pub fn attribute(extensions: &Extensions, claimed: &str) -> String {
    match extensions.get::<Caller>().filter(|caller| caller.is_named) {
        Some(caller) if claimed.is_empty() => caller.actor.clone(),
        Some(caller) => format!("{} via {claimed}", caller.actor),
        None => claimed.to_owned(),
    }
}

/// Returns the message of a gRPC request, with [`attribute`] applied to the field `by`.
pub fn attributed<T>(request: tonic::Request<T>, by: impl FnOnce(&mut T) -> &mut String) -> T {
    let (_, extensions, mut message) = request.into_parts();
    let field = by(&mut message);
    *field = attribute(&extensions, field.as_str());
    message
}
