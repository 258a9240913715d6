//! A member's TLS configuration. The built-in part changes at run time.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cluster_core::features::settings::switches::Switches;
use rustls::ClientConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use tokio::sync::watch;

use super::chain::Chain;
use super::files::{External, HttpClientAuth, TlsFiles};
use super::material::{self, ALPN_H2, Authority, Error, Issuer};
use super::member::{MEMBER_SERVER_NAME, Member};
use super::server::{ClientPolicy, Server};
use super::site::{SiteLink, SourceCas};
use crate::sys::secret::ClusterSecret;

/// How far TLS with external certificates is in force: `security.tls_mode`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TlsMode {
    /// The listeners accept TLS and plain text. Other members are called in plain text.
    Accept,
    /// The listeners accept both. Other members are called over TLS if they support it.
    Prefer,
    /// Only TLS.
    #[default]
    Require,
}

/// How far built-in TLS is in force.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BuiltInMode {
    /// Not in use.
    #[default]
    Off,
    /// Members call each other over TLS. Plain text is still accepted.
    Prefer,
    /// Plain text is refused, except for health probes, monitoring and the paired site's signed calls.
    Require,
}

/// The built-in CA's part of the configuration.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct BuiltInTls {
    /// The mode. With `Off`, the other fields are ignored.
    pub mode: BuiltInMode,
    /// The listeners' certificate chain and private key, in PEM format.
    pub server: Option<(String, String)>,
    /// The CA certificates that sign client certificates, in PEM format.
    pub trusted_pem: String,
}

impl std::fmt::Debug for BuiltInTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "BuiltInTls({:?})", self.mode)
    }
}

/// One of the two TCP listeners.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// `listen.http`.
    Http,
    /// `listen.grpc`.
    Grpc,
}

/// The parsed form of [`BuiltInTls`].
#[derive(Default)]
struct BuiltIn {
    mode: BuiltInMode,
    identity: Option<Arc<CertifiedKey>>,
    authority: Option<Authority>,
}

impl BuiltIn {
    fn parse(given: &BuiltInTls) -> anyhow::Result<BuiltIn> {
        let certificates = |pem: &str| {
            CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>()
        };
        let mut parsed = BuiltIn {
            mode: given.mode,
            ..BuiltIn::default()
        };
        if given.mode == BuiltInMode::Off {
            return Ok(parsed);
        }
        if let Some((chain, key)) = &given.server {
            let key = PrivateKeyDer::from_pem_slice(key.as_bytes())?;
            parsed.identity = Some(material::identity(certificates(chain)?, key)?);
        }
        if !given.trusted_pem.is_empty() {
            let trusted = certificates(&given.trusted_pem)?;
            parsed.authority = Some(Authority::new(Issuer::BuiltIn, trusted)?);
        }
        Ok(parsed)
    }
}

/// What [`Tls::set_builtin`] replaces.
#[derive(Default)]
struct Current {
    builtin: BuiltIn,
    http: Option<Server>,
    grpc: Option<Server>,
    /// Used where a setting overrides the config file. Each request is checked instead.
    lenient_http: Option<Server>,
    lenient_grpc: Option<Server>,
}

impl Current {
    fn new(external: Option<&External>, builtin: BuiltIn) -> Result<Current, rustls::Error> {
        let identity = external.map(|external| &external.identity);
        let Some(identity) = identity.or(builtin.identity.as_ref()).cloned() else {
            return Ok(Current {
                builtin,
                ..Current::default()
            });
        };
        let authorities: Vec<Authority> = external
            .map(|external| external.authority.clone())
            .into_iter()
            .chain(builtin.authority.clone())
            .collect();
        let http = match external.map(|external| external.http_client_auth) {
            Some(HttpClientAuth::All) => ClientPolicy::Required,
            Some(HttpClientAuth::Writes) | None => ClientPolicy::Optional,
            // A certificate is not needed, but it can carry a role.
            Some(HttpClientAuth::None) => ClientPolicy::Lenient,
        };
        let lenient =
            |protocol: &[u8]| Server::new(&identity, &authorities, ClientPolicy::Lenient, protocol);
        let grpc = match external.map(|external| external.client_auth) {
            Some(true) => ClientPolicy::Required,
            Some(false) => ClientPolicy::Lenient,
            None => ClientPolicy::Optional,
        };
        Ok(Current {
            builtin,
            http: Some(Server::new(&identity, &authorities, http, b"http/1.1")?),
            grpc: Some(Server::new(&identity, &authorities, grpc, ALPN_H2)?),
            lenient_http: Some(lenient(b"http/1.1")?),
            lenient_grpc: Some(lenient(ALPN_H2)?),
        })
    }
}

/// The state that all clones of a [`Tls`] share.
struct Shared {
    current: watch::Sender<Current>,
    switches: watch::Sender<Arc<Switches>>,
    /// Another member has refused plain text, so this member's mode is out of date.
    was_refused: AtomicBool,
}

impl Shared {
    fn new(current: Current) -> Arc<Shared> {
        Arc::new(Shared {
            current: watch::Sender::new(current),
            switches: watch::Sender::new(Arc::default()),
            was_refused: AtomicBool::new(false),
        })
    }
}

/// Signals calls of [`Tls::set_builtin`].
pub struct Changes(watch::Receiver<Current>);

impl Changes {
    /// Waits for the next change. Cancellation loses none.
    pub async fn wait(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// How to secure one outgoing connection.
pub(super) struct Outgoing {
    pub(super) config: Arc<ClientConfig>,
    /// Whether `config` uses member certificates instead of external ones.
    pub(super) is_member: bool,
    /// Whether plain text may be used if the other side does not speak TLS.
    pub(super) may_fall_back: bool,
}

/// The TLS configuration of listeners and outgoing connections. Clones share their contents. The
/// default has no certificates and uses plain text.
#[derive(Clone)]
pub struct Tls {
    external: Option<Arc<External>>,
    mode: TlsMode,
    plain_probes: bool,
    member: Option<Arc<Member>>,
    wants_builtin: bool,
    source_cas: SourceCas,
    shared: Arc<Shared>,
}

impl Default for Tls {
    fn default() -> Tls {
        Tls {
            external: None,
            mode: TlsMode::default(),
            plain_probes: false,
            member: None,
            wants_builtin: false,
            source_cas: SourceCas::default(),
            shared: Shared::new(Current::default()),
        }
    }
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Tls(..)")
    }
}

impl Tls {
    /// Reads and validates the files of an external PKI.
    ///
    /// # Errors
    /// Every file that cannot be read or parsed, and a key that does not match its certificate.
    pub fn load(files: &TlsFiles) -> Result<Tls, Error> {
        let external = External::load(files)?;
        let current = Current::new(Some(&external), BuiltIn::default())
            .map_err(|error| Error::one(format!("security.tls_cert: {error}")))?;
        Ok(Tls {
            external: Some(Arc::new(external)),
            shared: Shared::new(current),
            ..Tls::default()
        })
    }

    /// Sets `security.tls_mode` and `security.plain_http_probes`.
    #[must_use]
    pub fn with_mode(self, mode: TlsMode, plain_probes: bool) -> Tls {
        Tls {
            mode,
            plain_probes,
            ..self
        }
    }

    /// Sets `standby_cluster.ssl_ca`.
    #[must_use]
    pub fn with_source_cas(self, source_cas: SourceCas) -> Tls {
        Tls { source_cas, ..self }
    }

    /// Adds the member certificate of `name`. `wants_builtin` is false if the config file opts out.
    ///
    /// # Errors
    /// The certificate could not be generated.
    pub fn for_member(
        self,
        name: &str,
        secret: &ClusterSecret,
        wants_builtin: bool,
    ) -> Result<Tls, Error> {
        let member = Member::new(name, &secret.derive_all("member-ca"))
            .map_err(|error| Error::one(format!("member certificate: {error:#}")))?;
        Ok(Tls {
            member: Some(Arc::new(member)),
            wants_builtin,
            ..self
        })
    }

    /// Replaces the built-in part of the configuration.
    ///
    /// # Errors
    /// A certificate or the key is invalid. Nothing has changed.
    pub fn set_builtin(&self, builtin: BuiltInTls) -> Result<(), Error> {
        let current = BuiltIn::parse(&builtin)
            .and_then(|parsed| Ok(Current::new(self.external.as_deref(), parsed)?))
            .map_err(|error| Error::one(format!("built-in certificate: {error:#}")))?;
        self.shared.current.send_replace(current);
        if builtin.mode != BuiltInMode::Off {
            self.shared.was_refused.store(false, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Puts the cluster's security settings in force on the listeners.
    pub fn set_switches(&self, switches: Switches) {
        self.shared.switches.send_replace(Arc::new(switches));
    }

    /// The security settings in force. Those that are set override the config file.
    pub fn switches(&self) -> Arc<Switches> {
        Arc::clone(&self.shared.switches.borrow())
    }

    /// Subscribes to changes.
    pub fn changes(&self) -> Changes {
        Changes(self.shared.current.subscribe())
    }

    /// The mode of built-in TLS.
    pub fn builtin_mode(&self) -> BuiltInMode {
        self.shared.current.borrow().builtin.mode
    }

    /// Whether the config file leaves built-in TLS on.
    pub fn wants_builtin(&self) -> bool {
        self.wants_builtin
    }

    /// Whether external certificates are configured.
    pub fn has_external(&self) -> bool {
        self.external.is_some()
    }

    /// Whether clients can use TLS, with external or built-in certificates.
    pub fn is_enabled(&self) -> bool {
        self.has_external() || self.builtin_mode() != BuiltInMode::Off
    }

    /// The external chain in use, and the paths of `security.tls_cert` and `security.tls_ca`.
    pub fn external_chain(&self) -> Option<(&Chain, &[PathBuf; 2])> {
        let external = self.external.as_deref()?;
        Some((&external.chain, &external.paths))
    }

    /// Whether members verify each other's external certificates.
    pub fn members_use_external(&self) -> bool {
        self.outgoing_with_external().is_some() && self.builtin_mode() == BuiltInMode::Off
    }

    /// Whether `security.tls_mode` requires TLS.
    pub fn requires_external(&self) -> bool {
        self.has_external() && self.mode == TlsMode::Require
    }

    /// Whether requests in plain text are refused.
    pub fn refuses_plain_text(&self) -> bool {
        self.requires_external() || self.builtin_mode() == BuiltInMode::Require
    }

    /// Whether health probes may use plain text even if other requests may not.
    pub fn allows_plain_probes(&self) -> bool {
        self.switches().plain_http_probes(self.plain_probes) || !self.requires_external()
    }

    /// Whether `port` serves any request in plain text.
    pub fn serves_plain_text(&self, port: Port) -> bool {
        !self.requires_external() || (port == Port::Http && self.allows_plain_probes())
    }

    /// Which HTTP requests need a client certificate.
    pub fn http_client_auth(&self) -> HttpClientAuth {
        let external = self
            .external
            .as_deref()
            .filter(|_| self.requires_external());
        external.map_or(HttpClientAuth::None, |it| {
            self.switches().http_client_auth(it.http_client_auth)
        })
    }

    /// Whether all gRPC clients need a certificate, including members.
    pub fn grpc_client_auth(&self) -> bool {
        let external = self.external.as_deref();
        external.is_some_and(|external| external.client_auth) && self.switches().client_auth(true)
    }

    /// When the certificates in use expire, in seconds since the Unix epoch. The names are
    /// `external`, `external-ca`, `builtin` and `builtin-ca`.
    pub fn expiries(&self) -> Vec<(&'static str, i64)> {
        let leaf = |identity: &CertifiedKey| identity.cert.first().and_then(material::not_after);
        let mut found = Vec::new();
        if let Some(external) = &self.external {
            let [own, issuer] = external.expiries;
            found.push(("external", own));
            found.push(("external-ca", issuer.or(external.authority.not_after_unix)));
        }
        let current = self.shared.current.borrow();
        if let Some(identity) = &current.builtin.identity {
            found.push(("builtin", leaf(identity)));
        }
        if let Some(authority) = &current.builtin.authority {
            found.push(("builtin-ca", authority.not_after_unix));
        }
        found
            .into_iter()
            .filter_map(|(name, time)| Some((name, time?)))
            .collect()
    }

    /// The server for a client that asks `port` for `server_name`; `None` without a certificate.
    pub fn server(&self, port: Port, server_name: Option<&str>) -> Option<Server> {
        match port {
            Port::Grpc if server_name == Some(MEMBER_SERVER_NAME) => {
                self.member.as_ref().map(|member| member.server.clone())
            }
            Port::Grpc if self.has_external() && !self.grpc_client_auth() => {
                self.shared.current.borrow().lenient_grpc.clone()
            }
            Port::Http if self.has_external() && self.switches().http_client_auth.is_some() => {
                self.shared.current.borrow().lenient_http.clone()
            }
            Port::Grpc => self.shared.current.borrow().grpc.clone(),
            Port::Http => self.shared.current.borrow().http.clone(),
        }
    }

    /// Records that another member requires member certificates.
    pub(super) fn note_refusal(&self) {
        if self.builtin_mode() == BuiltInMode::Off {
            self.shared.was_refused.store(true, Ordering::Relaxed);
        }
    }

    /// The trust for one connection to a paired site with these built-in CAs.
    pub(super) fn site_link(&self, other_cas: &[String]) -> SiteLink {
        let (external, is_required) = (self.external.clone(), self.requires_external());
        SiteLink::new(other_cas, &self.source_cas, external, is_required)
    }

    /// Whether this member calls anyone over TLS.
    pub(super) fn calls_over_tls(&self) -> bool {
        self.builtin_mode() != BuiltInMode::Off || self.outgoing_with_external().is_some()
    }

    /// How to call a member with the external certificates; `None` for plain text.
    fn outgoing_with_external(&self) -> Option<Outgoing> {
        let external = self.external.as_deref()?;
        (self.mode != TlsMode::Accept).then(|| Outgoing {
            config: Arc::clone(&external.client),
            is_member: false,
            may_fall_back: self.mode == TlsMode::Prefer,
        })
    }

    /// How to call another member; `None` for plain text.
    pub(super) fn outgoing_to_member(&self) -> Option<Outgoing> {
        let external = self.outgoing_with_external();
        // Until the cluster state enables built-in TLS, some members may support only external TLS.
        let uses_member = self.builtin_mode() != BuiltInMode::Off
            || self.shared.was_refused.load(Ordering::Relaxed)
            || (self.wants_builtin && external.is_none());
        match &self.member {
            Some(member) if uses_member => Some(Outgoing {
                config: Arc::clone(&member.client),
                is_member: true,
                may_fall_back: !self.refuses_plain_text(),
            }),
            Some(_) | None => external,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member() -> Tls {
        let secret = ClusterSecret::new(b"the secret of this cluster");
        Tls::default()
            .for_member("m1", &secret, false)
            .expect("a certificate")
    }

    fn builtin(mode: BuiltInMode) -> BuiltInTls {
        let own = rcgen::generate_simple_self_signed(vec!["a".to_owned()]).expect("a certificate");
        BuiltInTls {
            mode,
            server: Some((own.cert.pem(), own.signing_key.serialize_pem())),
            trusted_pem: own.cert.pem(),
        }
    }

    fn may_fall_back(tls: &Tls) -> Option<bool> {
        tls.outgoing_to_member().map(|plan| plan.may_fall_back)
    }

    #[test]
    fn the_builtin_mode_decides_for_every_clone() {
        let tls = member();
        let clone = tls.clone();
        let cases = [
            (BuiltInMode::Prefer, Some(true), false),
            (BuiltInMode::Require, Some(false), true),
            (BuiltInMode::Off, None, false),
        ];
        for (mode, outgoing, refuses) in cases {
            tls.set_builtin(builtin(mode)).expect("valid");
            assert_eq!(may_fall_back(&clone), outgoing, "{mode:?}");
            assert_eq!(clone.refuses_plain_text(), refuses, "{mode:?}");
            assert_eq!(clone.expiries().is_empty(), mode == BuiltInMode::Off);
            assert!(clone.allows_plain_probes());
            assert!(clone.outgoing_with_external().is_none());
            assert!(clone.server(Port::Grpc, Some(MEMBER_SERVER_NAME)).is_some());
        }
    }

    #[test]
    fn invalid_builtin_certificates_change_nothing() {
        let tls = member();
        let invalid = BuiltInTls {
            trusted_pem: "not a certificate".to_owned(),
            ..builtin(BuiltInMode::Require)
        };
        assert!(tls.set_builtin(invalid).is_err());
        assert!(!tls.is_enabled());
    }

    #[test]
    fn a_refused_member_uses_tls_until_it_has_caught_up() {
        let tls = member();
        tls.note_refusal();
        tls.set_builtin(BuiltInTls::default()).expect("valid");
        assert_eq!(may_fall_back(&tls), Some(true));
        tls.set_builtin(builtin(BuiltInMode::Require))
            .expect("valid");
        tls.set_builtin(BuiltInTls::default()).expect("valid");
        assert_eq!(may_fall_back(&tls), None);
    }
}
