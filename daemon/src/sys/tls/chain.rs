//! A certificate chain with the CAs that should trust it, and the reasons for a peer to refuse it.

use std::net::IpAddr;
use std::path::Path;

use cluster_host::tls::provider;
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error};
use x509_parser::prelude::{GeneralName, ParsedExtension, X509Certificate};

use super::material::{Authority, Issuer};

/// Why a peer would refuse a chain.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Defect {
    /// It leads to no trusted CA. Holds the name of the missing issuer.
    #[error(
        "the issuer \"{0}\" is not trusted (append the intermediate certificates, or add the root \
         to the CA file)"
    )]
    Untrusted(String),
    /// Any other reason.
    #[error("{0}")]
    Invalid(String),
}

/// The side of a handshake that presents a certificate.
#[derive(Clone, Copy, Debug)]
pub enum Usage<'a> {
    /// A server, with its host name if clients compare it.
    Server(Option<&'a str>),
    /// A client.
    Client,
}

/// The contents of a certificate file and of a CA file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chain {
    /// The leaf, then the intermediates.
    pub presented: Vec<CertificateDer<'static>>,
    /// The CAs.
    pub trusted: Vec<CertificateDer<'static>>,
}

impl Chain {
    /// Reads two PEM files.
    pub fn read(certificate: &Path, authority: &Path) -> Result<Chain, pem::Error> {
        let read = |path| CertificateDer::pem_file_iter(path)?.collect::<Result<Vec<_>, _>>();
        Ok(Chain {
            presented: read(certificate)?,
            trusted: read(authority)?,
        })
    }

    /// Verifies it with the code that members use in a handshake.
    pub fn verify(&self, usage: Usage<'_>) -> Result<(), Defect> {
        self.verify_with_rustls(usage).map_err(|error| {
            use CertificateError::{BadSignature, UnknownIssuer};
            let path = self.path();
            let outdated = path.iter().filter(|link| !link.is_trusted);
            match (
                outdated.map(Link::check_validity).find_map(Result::err),
                error,
            ) {
                (Some(defect), _) => defect,
                (None, Error::InvalidCertificate(UnknownIssuer | BadSignature)) => untrusted(&path),
                (None, Error::InvalidCertificate(cause)) => Defect::Invalid(cause.to_string()),
                (None, other) => Defect::Invalid(other.to_string()),
            }
        })
    }

    /// Whether the leaf is issued for `host`.
    pub fn names(&self, host: &str) -> bool {
        let leaf = self.presented.first().map(ParsedCertificate::try_from);
        matches!((leaf, ServerName::try_from(host)), (Some(Ok(leaf)), Ok(name)) if verify_server_name(&leaf, &name).is_ok())
    }

    fn verify_with_rustls(&self, usage: Usage<'_>) -> Result<(), Error> {
        let (leaf, rest) = self
            .presented
            .split_first()
            .ok_or(Error::NoCertificatesPresented)?;
        let authority = Authority::new(Issuer::External, self.trusted.clone())?;
        let now = UnixTime::now();
        let Usage::Server(host) = usage else {
            return authority
                .verifier
                .verify_client_cert(leaf, rest, now)
                .map(drop);
        };
        let leaf = ParsedCertificate::try_from(leaf)?;
        if let Some(host) = host {
            let name = ServerName::try_from(host).map_err(|_| Error::UnsupportedNameType)?;
            verify_server_name(&leaf, &name)?;
        }
        let algorithms = provider().signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&leaf, &authority.roots, rest, now, algorithms)
    }

    /// Applies the rules of libpq and OpenSSL. Unlike rustls, they accept version 1 certificates and
    /// common names, and require an unexpired, self-signed root. Signatures are not checked: this
    /// finds mistakes in a member's own files, and authenticates nobody.
    pub fn verify_for_postgres(&self, usage: Usage<'_>) -> Result<(), Defect> {
        let path = self.path();
        let (
            Some(Link {
                certificate: leaf, ..
            }),
            Some(root),
        ) = (path.first(), path.last())
        else {
            return Err(Defect::Invalid("it contains no certificate".to_owned()));
        };
        path.iter().try_for_each(Link::check_validity)?;
        if !root.is_trusted || !has_issued(&root.certificate, &root.certificate) {
            return Err(untrusted(&path));
        }
        let purposes = leaf
            .extended_key_usage()
            .ok()
            .flatten()
            .map(|found| found.value);
        let missing = match (usage, purposes) {
            (Usage::Client, Some(allowed)) if !allowed.client_auth => "client authentication",
            (Usage::Server(_), Some(allowed)) if !allowed.server_auth => "server authentication",
            (Usage::Server(Some(host)), _) if !names_host(leaf, host) => host,
            _ => return Ok(()),
        };
        let subject = leaf.subject();
        Err(Defect::Invalid(format!(
            "certificate \"{subject}\" is not valid for {missing}"
        )))
    }

    /// The earliest expiry among the presented certificates, and among the CAs, on which the leaf
    /// depends. In seconds since the Unix epoch.
    pub fn expiries(&self) -> [Option<i64>; 2] {
        let path = self.path();
        [false, true].map(|is_trusted| {
            let links = path.iter().filter(|link| link.is_trusted == is_trusted);
            links.map(Link::not_after).min()
        })
    }

    /// The leaf and its issuers, as far as either file has them.
    fn path(&self) -> Vec<Link<'_>> {
        let links = |file, is_trusted| {
            parse(file).map(move |certificate| Link {
                certificate,
                is_trusted,
            })
        };
        let mut presented = links(&self.presented, false);
        let mut path: Vec<Link> = presented.next().into_iter().collect();
        let mut unused: Vec<Link> = presented.chain(links(&self.trusted, true)).collect();
        unused.sort_by_key(|link| (link.is_trusted, link.not_after()));
        while let Some(Link {
            certificate,
            is_trusted,
        }) = path.last()
            && !(*is_trusted && has_issued(certificate, certificate))
            && let Some(best) = unused
                .iter()
                .rposition(|link| has_issued(&link.certificate, certificate))
        {
            path.push(unused.remove(best));
        }
        path
    }
}

struct Link<'a> {
    certificate: X509Certificate<'a>,
    /// Whether it comes from the CA file.
    is_trusted: bool,
}

impl Link<'_> {
    fn not_after(&self) -> i64 {
        self.certificate.validity().not_after.timestamp()
    }

    fn check_validity(&self) -> Result<(), Defect> {
        let (subject, validity) = (self.certificate.subject(), self.certificate.validity());
        if validity.is_valid() {
            return Ok(());
        }
        Err(Defect::Invalid(format!(
            "certificate \"{subject}\" has expired or is not yet valid (from {} to {})",
            validity.not_before, validity.not_after
        )))
    }
}

pub(super) fn parse<'a>(
    file: &'a [CertificateDer<'static>],
) -> impl Iterator<Item = X509Certificate<'a>> {
    file.iter()
        .filter_map(|der| Some(x509_parser::parse_x509_certificate(der).ok()?.1))
}

fn untrusted(path: &[Link<'_>]) -> Defect {
    let issuer = path
        .last()
        .map(|link| link.certificate.issuer().to_string());
    Defect::Untrusted(issuer.unwrap_or_default())
}

/// Compares the names, and the key identifiers if both certificates have one.
fn has_issued(issuer: &X509Certificate<'_>, certificate: &X509Certificate<'_>) -> bool {
    let actual = issuer
        .iter_extensions()
        .find_map(|it| match it.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(key) => Some(key.0),
            _ => None,
        });
    let wanted = certificate
        .iter_extensions()
        .find_map(|it| match it.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(key) => Some(key.key_identifier.as_ref()?.0),
            _ => None,
        });
    let name = issuer.subject().to_string();
    name.eq_ignore_ascii_case(&certificate.issuer().to_string())
        && actual
            .zip(wanted)
            .is_none_or(|(actual, wanted)| actual == wanted)
}

/// libpq's rule: the common name counts only without an alternative name of the host's type.
fn names_host(leaf: &X509Certificate<'_>, host: &str) -> bool {
    let matches = |name: &str| match (name.strip_prefix("*."), host.split_once('.')) {
        (Some(wildcard), Some((_, domain))) => wildcard.eq_ignore_ascii_case(domain),
        _ => name.eq_ignore_ascii_case(host),
    };
    let address = host.parse().ok().map(|address| match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    });
    let mut uses_common_name = true;
    let alternatives = leaf.subject_alternative_name().ok().flatten();
    for name in alternatives.iter().flat_map(|it| &it.value.general_names) {
        match name {
            GeneralName::DNSName(name) if matches(name) => return true,
            GeneralName::IPAddress(octets) if address.as_deref() == Some(*octets) => return true,
            GeneralName::DNSName(_) => uses_common_name &= address.is_some(),
            GeneralName::IPAddress(_) => uses_common_name &= address.is_none(),
            _ => {}
        }
    }
    let mut names = leaf.subject().iter_common_name();
    uses_common_name && names.any(|name| name.as_str().is_ok_and(matches))
}

#[cfg(test)]
mod tests {
    use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    use rcgen::{
        BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd,
    };

    use super::*;

    const SERVER: Usage<'static> = Usage::Server(Some("db1.test"));

    /// A chain for db1.test. `edit` receives the leaf, the intermediate and the root.
    fn chain(edit: impl FnOnce(&mut [CertificateParams; 3])) -> Chain {
        let mut all = ["db1.test", "issuing", "root"].map(|name| {
            let mut parameters = CertificateParams::new(vec![name.to_owned()]).unwrap();
            parameters.distinguished_name.push(DnType::CommonName, name);
            parameters.use_authority_key_identifier_extension = true;
            parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            parameters
        });
        all[0].is_ca = IsCa::NoCa;
        edit(&mut all);
        let [leaf, issuing, root] = all;
        let key = || KeyPair::generate().unwrap();
        let root = CertifiedIssuer::self_signed(root, key()).unwrap();
        let issuing = CertifiedIssuer::signed_by(issuing, key(), &root).unwrap();
        let leaf = leaf.signed_by(&key(), &issuing).unwrap();
        Chain {
            presented: vec![leaf.der().clone(), issuing.der().clone()],
            trusted: vec![root.der().clone()],
        }
    }

    #[test]
    fn defects_are_found_for_members_and_for_postgres() {
        let (past, future) = (date_time_ymd(2001, 1, 1), date_time_ymd(3000, 1, 1));
        let good = chain(|_| {});
        assert!(good.names("db1.test") && !good.names("db2.test") && !good.names("127.0.0.1"));
        let [mut incomplete, mut reversed, mut other_root] = [(); 3].map(|()| good.clone());
        incomplete.presented.pop();
        reversed.presented.reverse();
        other_root.trusted = chain(|_| {}).trusted;
        let only = |purpose| chain(|all| all[0].extended_key_usages = vec![purpose]);
        let cases = [
            (incomplete, SERVER, "\"CN=issuing\" is not trusted"),
            (other_root, SERVER, "\"CN=root\" is not trusted"),
            (reversed, SERVER, "db1.test"),
            (good.clone(), Usage::Server(Some("db2.test")), "db2.test"),
            (
                chain(|all| all[1].not_after = past),
                SERVER,
                "\"CN=issuing\" has expired",
            ),
            (
                chain(|all| all[0].not_before = future),
                SERVER,
                "not yet valid",
            ),
            (only(ClientAuth), SERVER, "server authentication"),
            (only(ServerAuth), Usage::Client, "client authentication"),
        ];
        for verify in [Chain::verify, Chain::verify_for_postgres] {
            assert_eq!(verify(&good, SERVER), Ok(()));
            assert_eq!(verify(&good, Usage::Client), Ok(()));
            for (chain, usage, expected) in &cases {
                let text = verify(chain, *usage).expect_err(expected).to_string();
                assert!(text.contains(expected), "{text}");
            }
        }
    }

    #[test]
    fn postgres_accepts_a_common_name_but_no_expired_root() {
        let unnamed = chain(|all| all[0].subject_alt_names.clear());
        assert!(unnamed.verify(SERVER).is_err());
        assert_eq!(unnamed.verify_for_postgres(SERVER), Ok(()));
        let expired = chain(|all| all[2].not_after = date_time_ymd(2001, 1, 1));
        assert_eq!(expired.verify(SERVER), Ok(()));
        assert!(expired.verify_for_postgres(SERVER).is_err());
    }

    #[test]
    fn expiry_covers_the_issuers_in_use_and_no_others() {
        let ends = [2100, 2200].map(|year| date_time_ymd(year, 1, 1));
        let mut used = chain(|all| [all[1].not_after, all[2].not_after] = ends);
        used.trusted.extend(chain(|_| {}).trusted);
        assert_eq!(used.expiries(), ends.map(|end| Some(end.unix_timestamp())));
    }
}
