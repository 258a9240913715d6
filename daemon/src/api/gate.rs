//! The middleware that identifies the caller and applies the permission table.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{Extensions, HeaderMap, header};
use axum::middleware::Next;
use axum::response::Response;
use cluster_core::features::security::state::access::Role;
use cluster_core::features::settings::switches::Switches;
use cluster_host::clock::now_unix_ms;
use ipnet::IpNet;

use super::access::credentials::{self, PresentedToken, TokenProblem};
use super::access::denial::Denial;
use super::access::origin::Origin;
use super::access::table::{self, Rule};
use super::access::{Caller, Protocol, Refusal};
use super::handle::ClusterHandle;
use super::options::Options;
use crate::api::headers::{EPOCH_HEADER, common_headers};
use crate::api::listener::Connection;
use crate::sys::secret::AdminToken;
use crate::sys::tls::{HttpClientAuth, Issuer, Tls};

/// The maximum length of [`Caller::operation`].
const MAX_OPERATION_CHARS: usize = 100;

/// The state of [`authenticate`] and [`authorize`] for one listener.
#[derive(Clone)]
pub(crate) struct Gate(Arc<Rules>);

struct Rules {
    protocol: Protocol,
    cluster: ClusterHandle,
    tls: Tls,
    admin_tokens: Vec<AdminToken>,
    host_tokens: Vec<AdminToken>,
    require_viewer: bool,
    write_allowlist: Vec<IpNet>,
    headers: HeaderMap,
}

/// Request extension: the decision that [`authorize`] carries out.
#[derive(Clone)]
struct Verdict {
    denial: Option<Denial>,
    hides_body: bool,
    /// Why the caller may not read details.
    restriction: Option<Denial>,
}

/// What the decision about a request depends on.
struct Evidence {
    rule: Rule,
    connection: Connection,
    /// The role, or why the token gives none.
    role: Result<Role, TokenProblem>,
    /// Whether the certificate satisfies `client_auth` and `http_client_auth`.
    has_certificate: bool,
    /// Whether a browser would send the credential on behalf of any web page.
    is_ambient: bool,
    /// Whether it reads the metrics or the web page, and sends no token.
    is_anonymous_monitoring: bool,
}

impl Evidence {
    /// Every role may read, and so may whoever can open the admin socket.
    fn may_read(&self) -> Result<(), Denial> {
        match self.role {
            Ok(_) => Ok(()),
            Err(_) if self.connection.is_local_socket => Ok(()),
            Err(TokenProblem::Missing) => Err(Denial::NoViewer),
            Err(problem) => Err(Denial::Token(problem)),
        }
    }
}

impl Gate {
    pub(crate) fn new(options: &Options, cluster: &ClusterHandle, protocol: Protocol) -> Gate {
        let policy = &options.access;
        let admin_tokens = options.token.iter().chain(&policy.alternate_token);
        let host_tokens = options.secret.host_tokens();
        Gate(Arc::new(Rules {
            protocol,
            cluster: cluster.clone(),
            tls: options.tls.clone(),
            admin_tokens: admin_tokens.cloned().collect(),
            host_tokens: host_tokens.iter().map(|it| AdminToken::new(it)).collect(),
            require_viewer: policy.require_viewer,
            write_allowlist: policy.write_allowlist.clone(),
            headers: options.headers.clone(),
        }))
    }
}

/// Adds the extension [`Caller`] and decides. It refuses nothing, so that the audit log, which
/// comes next, sees every request.
pub(crate) async fn authenticate(
    State(Gate(rules)): State<Gate>,
    mut request: Request,
    next: Next,
) -> Response {
    let (caller, evidence) = rules.identify(&request);
    let verdict = Verdict {
        denial: rules.check(&caller, &evidence, request.headers()).err(),
        hides_body: rules.hides_probe_body(&evidence),
        restriction: evidence.may_read().err(),
    };
    request.extensions_mut().insert(Origin {
        address: evidence.connection.address.map(|it| it.ip().to_canonical()),
        has_certificate: evidence.has_certificate,
        has_own_pki: rules.tls.requires_external(),
    });
    request.extensions_mut().insert(caller);
    request.extensions_mut().insert(verdict);
    next.run(request).await
}

/// Whether [`authorize`] will pass the request on.
pub(crate) fn is_allowed(extensions: &Extensions) -> bool {
    let verdict = extensions.get::<Verdict>();
    verdict.is_some_and(|verdict| verdict.denial.is_none())
}

/// Why the caller may learn only where the servers are and whether they work; `None` with a role.
pub(crate) fn restriction(extensions: &Extensions) -> Option<String> {
    let denial = match extensions.get::<Verdict>() {
        Some(verdict) => verdict.restriction.as_ref(),
        None => Some(&Denial::NoViewer),
    };
    denial.map(Denial::message)
}

/// Passes a request on only if the permission table allows it.
pub(crate) async fn authorize(
    State(Gate(rules)): State<Gate>,
    request: Request,
    next: Next,
) -> Response {
    let Some(verdict) = request.extensions().get::<Verdict>().cloned() else {
        return rules.deny(&Denial::Token(TokenProblem::Missing));
    };
    if let Some(denial) = verdict.denial {
        return rules.deny(&denial);
    }
    let mut response = next.run(request).await;
    if verdict.hides_body {
        response.headers_mut().remove(header::CONTENT_LENGTH);
        *response.body_mut() = Body::empty();
    }
    rules.add_missing_headers(&mut response);
    response
}

impl Rules {
    fn identify(&self, request: &Request) -> (Caller, Evidence) {
        let (rule, operation) = self.classify(request);
        let connection = request.extensions().get::<Connection>();
        let connection = connection.cloned().unwrap_or_default();
        let (status, now) = (self.cluster.local_status(), now_unix_ms());
        let access = &status.state.security.access;

        let presented = PresentedToken::read(request.headers(), self.protocol);
        let is_basic = presented.as_ref().is_ok_and(|token| token.is_basic);
        let shared = [&self.admin_tokens[..], &self.host_tokens];
        let token = presented.and_then(|token| token.verify(shared, access, now));
        let certificate = connection.certificate.as_ref();
        let certified =
            certificate.and_then(|found| credentials::of_certificate(found, access, now));
        let has_certificate = certificate.is_some_and(|found| match found.issuer {
            _ if matches!(rule, Rule::Member | Rule::PairedSite) => true,
            Issuer::External => credentials::is_current(found, now),
            // Removing its role is what revokes a certificate of the built-in CA.
            Issuer::BuiltIn => certified.is_some(),
            Issuer::Member => false,
        });
        let is_ambient = is_basic || token.is_err();
        let credential = token.or_else(|problem| certified.ok_or(problem));

        let valid = credential.as_ref().ok();
        let actor = match valid {
            Some(valid) => valid.name.as_deref().unwrap_or("admin-token"),
            None if connection.is_local_socket => "local-socket",
            None => "anonymous",
        };
        let caller = Caller {
            actor: actor.to_owned(),
            operation,
            kind: rule.kind(),
            role: valid.map(|valid| valid.role),
            expires_unix_ms: valid.and_then(|valid| valid.expires_unix_ms),
            is_named: valid.is_some_and(|valid| valid.name.is_some()),
        };
        let evidence = Evidence {
            rule,
            connection,
            role: credential.map(|valid| valid.role),
            has_certificate,
            is_ambient,
            is_anonymous_monitoring: rule == Rule::Discover
                && table::is_monitoring(request.uri().path())
                && !request.headers().contains_key(header::AUTHORIZATION),
        };
        (caller, evidence)
    }

    /// Returns the rule of a request and the name of its operation.
    fn classify(&self, request: &Request) -> (Rule, String) {
        let (method, path) = (request.method(), request.uri().path());
        let (rule, name) = match self.protocol {
            Protocol::Http => (table::route(method, path), format!("{method} {path}")),
            Protocol::Grpc => {
                let name = path.trim_prefix("/clusterd.v1.");
                (table::rpc(path), name.to_owned())
            }
        };
        let printable = name.escape_default().take(MAX_OPERATION_CHARS).collect();
        (rule, printable)
    }

    fn check(
        &self,
        caller: &Caller,
        evidence: &Evidence,
        headers: &HeaderMap,
    ) -> Result<(), Denial> {
        self.check_transport(evidence)?;
        let is_local = evidence.connection.is_local_socket;
        let roles = match evidence.rule {
            Rule::NotFound(path) => return Err(Denial::NotFound(path)),
            Rule::Unsupported => return Err(Denial::Unsupported),
            Rule::Probe | Rule::Member | Rule::PairedSite => return Ok(()),
            Rule::Discover if !self.requires_viewer() => return Ok(()),
            Rule::Discover | Rule::Read => return evidence.may_read(),
            Rule::LocalChange if is_local => return Ok(()),
            Rule::LocalChange => table::OPERATORS,
            Rule::SensitiveRead(roles) | Rule::Change(roles) => roles,
        };
        let role = self.privileged_role(caller, evidence)?;
        if role != Role::Admin && !roles.contains(&role) {
            let required = roles.iter().chain(&[Role::Admin]);
            let required: Vec<&str> = required.map(|role| role.as_str()).collect();
            return Err(Denial::WrongRole(format!(
                "{} has the role {role}, but {} requires {}",
                caller.actor,
                caller.operation,
                required.join(" or ")
            )));
        }
        if evidence.is_ambient && is_cross_site(headers) {
            return Err(Denial::CrossSite);
        }
        Ok(())
    }

    /// Plain text cannot carry a certificate, so only the TLS mode decides whether it is accepted.
    fn check_transport(&self, evidence: &Evidence) -> Result<(), Denial> {
        let connection = &evidence.connection;
        if connection.is_local_socket {
            return Ok(());
        }
        if !connection.is_tls {
            // No browser or scraper knows the built-in CA, and anyone could read this over TLS. Under
            // `require_viewer`, the 401 would make a browser send its token in plain text. An
            // external PKI can demand a client certificate for reads.
            let is_public = evidence.is_anonymous_monitoring
                && !self.requires_viewer()
                && self.tls.wants_builtin()
                && !self.tls.has_external();
            // The other site may have no TLS or an older release, and its calls are signed.
            let is_exempt = is_public
                || evidence.rule == Rule::PairedSite
                || (evidence.rule == Rule::Probe && self.tls.allows_plain_probes());
            if self.tls.refuses_plain_text() && !is_exempt {
                return Err(Denial::PlainText);
            }
        } else if self.reads_need_certificate(evidence.rule) && !evidence.has_certificate {
            return Err(Denial::NoCertificate);
        }
        Ok(())
    }

    fn requires_viewer(&self) -> bool {
        self.tls.switches().require_viewer(self.require_viewer)
    }

    fn reads_need_certificate(&self, rule: Rule) -> bool {
        match self.protocol {
            Protocol::Http => self.tls.http_client_auth() == HttpClientAuth::All,
            // The setting spares signed calls: if it stopped Raft, it could not be undone.
            Protocol::Grpc if matches!(rule, Rule::Member | Rule::PairedSite) => {
                self.tls.grpc_client_auth()
            }
            Protocol::Grpc => {
                let in_file = self.tls.grpc_client_auth();
                in_file
                    || (self.tls.requires_external() && self.tls.switches().client_auth(in_file))
            }
        }
    }

    /// Checks the address, the certificate and the token, in Patroni's order.
    fn privileged_role(&self, caller: &Caller, evidence: &Evidence) -> Result<Role, Denial> {
        // Omitting the admin token makes a member read-only, also for the cluster's credentials.
        if self.admin_tokens.is_empty() {
            return Err(Denial::NoTokenConfigured);
        }
        // An IPv4 client of a listener on `[::]` has an IPv4-mapped IPv6 address.
        let address = evidence.connection.address;
        let address = address.map(|address| address.ip().to_canonical());
        let is_in = |network: &IpNet| address.is_some_and(|address| network.contains(&address));
        // No file can correct the setting after the addresses have changed, so this host always may.
        let is_way_back = caller.operation == "Admin/ChangeSettings"
            && address.is_some_and(|it| it.is_loopback());
        let by_setting = self.tls.switches().admits(address);
        let by_file = self.write_allowlist.is_empty() || self.write_allowlist.iter().any(is_in);
        if !Switches::by_write_allowlist(by_setting.map(|it| it || is_way_back), by_file) {
            return Err(Denial::AddressNotAllowed);
        }
        let needs_certificate = self.protocol == Protocol::Http
            && evidence.connection.is_tls
            && self.tls.http_client_auth() != HttpClientAuth::None;
        if needs_certificate && !evidence.has_certificate {
            return Err(Denial::NoCertificate);
        }
        evidence.role.map_err(Denial::Token)
    }

    /// An HTTP health check returns the document of `/patroni`. A caller who may not read that
    /// receives only the status code.
    fn hides_probe_body(&self, evidence: &Evidence) -> bool {
        if self.protocol != Protocol::Http || evidence.rule != Rule::Probe {
            return false;
        }
        let lacks_role = self.requires_viewer() && evidence.role.is_err();
        let lacks_certificate = self.reads_need_certificate(evidence.rule)
            && self.tls.refuses_plain_text()
            && !evidence.has_certificate;
        lacks_role || lacks_certificate
    }

    /// Gives an HTTP response that comes from middleware the headers that handlers add.
    fn add_missing_headers(&self, response: &mut Response) {
        let headers = response.headers_mut();
        if self.protocol != Protocol::Http || headers.contains_key(EPOCH_HEADER) {
            return;
        }
        common_headers(headers, self.cluster.local_status().state.epoch().0);
        for (name, value) in &self.headers {
            headers.insert(name.clone(), value.clone());
        }
    }

    fn deny(&self, denial: &Denial) -> Response {
        let mut response = match self.protocol {
            Protocol::Grpc => denial.grpc_response(),
            Protocol::Http => denial.http_response(),
        };
        self.add_missing_headers(&mut response);
        if denial.is_refusal() {
            response.extensions_mut().insert(Refusal(denial.message()));
        }
        response
    }
}

/// Whether a browser sent the request for a page of another origin. Browsers add `Origin` to every
/// request that is not a GET or HEAD, and a page can forge neither header.
fn is_cross_site(headers: &HeaderMap) -> bool {
    match headers.get("sec-fetch-site") {
        Some(site) => site != "same-origin" && site != "none",
        None => headers.contains_key(header::ORIGIN),
    }
}
