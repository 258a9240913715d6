//! Loads and validates the certificate files of an external PKI.
//!
//! All problems are reported together, each with its configuration key.

use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use cluster_core::features::settings::switches::HttpClientAuth;
use pkcs8::der::pem::PemLabel;
use pkcs8::{EncryptedPrivateKeyInfoRef, LineEnding, SecretDocument};
use rustls::ClientConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use super::chain::Chain;
use super::material::{self, Authority, Error, Issuer};

/// Locations of the TLS files, and the client authentication policy.
#[derive(Clone)]
pub struct TlsFiles {
    /// This member's certificate, followed by its chain.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// Password of the private key, if it is encrypted.
    pub key_password: Option<String>,
    /// The CA that signed the members' certificates.
    pub authority: PathBuf,
    /// Whether gRPC clients need a certificate signed by `authority`.
    pub client_auth: bool,
    /// Which HTTP requests need such a certificate.
    pub http_client_auth: HttpClientAuth,
}

/// The contents of valid files.
pub(super) struct External {
    pub(super) identity: Arc<CertifiedKey>,
    pub(super) authority: Authority,
    pub(super) chain: Chain,
    /// The paths of the certificate and of the CA file.
    pub(super) paths: [PathBuf; 2],
    /// [`Chain::expiries`], which every status request reads.
    pub(super) expiries: [Option<i64>; 2],
    /// For calls to other members.
    pub(super) client: Arc<ClientConfig>,
    pub(super) client_auth: bool,
    pub(super) http_client_auth: HttpClientAuth,
}

impl External {
    pub(super) fn load(files: &TlsFiles) -> Result<External, Error> {
        let mut problems = Vec::new();
        let certificate = read("security.tls_cert", &files.certificate, &mut problems);
        let key = read("security.tls_key", &files.key, &mut problems);
        let key = decrypted(key, files, &mut problems);
        let authority = read("security.tls_ca", &files.authority, &mut problems);
        let chain = certificates(
            "security.tls_cert",
            &files.certificate,
            &certificate,
            &mut problems,
        );
        let trusted = certificates(
            "security.tls_ca",
            &files.authority,
            &authority,
            &mut problems,
        );
        let private = private_key(&files.key, &key, &mut problems);
        let Some(private) = private.filter(|_| problems.is_empty()) else {
            return Err(Error { problems });
        };
        let identity = material::identity(chain, private).map_err(|error| {
            Error::one(format!(
                "security.tls_key: does not match security.tls_cert, which must start with this \
                 member's own certificate ({error})"
            ))
        })?;
        let unusable = |error: rustls::Error| {
            Error::one(format!(
                "security.tls_ca: contains no usable CA certificate ({error})"
            ))
        };
        let chain = Chain {
            presented: identity.cert.clone(),
            trusted: trusted.clone(),
        };
        let authority = Authority::new(Issuer::External, trusted).map_err(unusable)?;
        Ok(External {
            client: material::client_config(&identity, &authority).map_err(unusable)?,
            identity,
            authority,
            expiries: chain.expiries(),
            chain,
            paths: [files.certificate.clone(), files.authority.clone()],
            client_auth: files.client_auth,
            http_client_auth: files.http_client_auth,
        })
    }
}

pub(super) fn read(key: &str, path: &Path, problems: &mut Vec<String>) -> Vec<u8> {
    std::fs::read(path).unwrap_or_else(|error| {
        problems.push(format!("{key}: could not read {}: {error}", path.display()));
        Vec::new()
    })
}

/// Returns the key as unencrypted PEM, decrypting it if necessary.
fn decrypted(pem: Vec<u8>, files: &TlsFiles, problems: &mut Vec<String>) -> Vec<u8> {
    let text = String::from_utf8_lossy(&pem);
    if !text.contains(EncryptedPrivateKeyInfoRef::PEM_LABEL) {
        return pem;
    }
    let Some(password) = &files.key_password else {
        problems.push("security.tls_key: is encrypted (set security.tls_key_password_file)".into());
        return Vec::new();
    };
    let read = SecretDocument::from_pem(&text)
        .map_err(|error| error.to_string())
        .and_then(|(_, key)| {
            let key = EncryptedPrivateKeyInfoRef::try_from(key.as_bytes());
            let key = key.map_err(|error| error.to_string())?;
            key.decrypt(password).map_err(|error| error.to_string())
        })
        .and_then(|key| {
            key.to_pem("PRIVATE KEY", LineEnding::LF)
                .map_err(|error| error.to_string())
        });
    match read {
        Ok(pem) => pem.as_bytes().to_vec(),
        Err(error) => {
            problems.push(format!(
                "security.tls_key: could not be decrypted with security.tls_key_password ({error})"
            ));
            Vec::new()
        }
    }
}

pub(super) fn certificates(
    key: &str,
    path: &Path,
    pem: &[u8],
    problems: &mut Vec<String>,
) -> Vec<CertificateDer<'static>> {
    if pem.is_empty() && !problems.is_empty() {
        return Vec::new();
    }
    match CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>() {
        Ok(found) if !found.is_empty() => found,
        Ok(_) => {
            problems.push(format!(
                "{key}: {} contains no PEM certificate",
                path.display()
            ));
            Vec::new()
        }
        Err(error) => {
            problems.push(format!(
                "{key}: {} is not valid PEM ({error})",
                path.display()
            ));
            Vec::new()
        }
    }
}

fn private_key(
    path: &Path,
    pem: &[u8],
    problems: &mut Vec<String>,
) -> Option<PrivateKeyDer<'static>> {
    if pem.is_empty() && !problems.is_empty() {
        return None;
    }
    PrivateKeyDer::from_pem_slice(pem)
        .map_err(|error| {
            problems.push(format!(
                "security.tls_key: {} contains no usable PEM private key ({error})",
                path.display()
            ));
        })
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_problem_is_reported_with_its_config_key() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let junk = dir.path().join("junk.pem");
        std::fs::write(&junk, "not a certificate").expect("written");
        let files = TlsFiles {
            certificate: junk.clone(),
            key: dir.path().join("missing.pem"),
            key_password: None,
            authority: junk,
            client_auth: false,
            http_client_auth: HttpClientAuth::None,
        };
        let problems = External::load(&files)
            .map(drop)
            .expect_err("refused")
            .problems;
        for key in ["security.tls_cert", "security.tls_key", "security.tls_ca"] {
            assert!(
                problems.iter().any(|text| text.starts_with(key)),
                "{key}: {problems:?}"
            );
        }
    }

    #[test]
    fn a_key_of_another_certificate_is_refused() {
        let dir = tempfile::tempdir().expect("temporary folder");
        let write = |name: &str, text: String| {
            let path = dir.path().join(name);
            std::fs::write(&path, text).expect("written");
            path
        };
        let one = rcgen::generate_simple_self_signed(vec!["a".to_owned()]).expect("certificate");
        let other = rcgen::generate_simple_self_signed(vec!["b".to_owned()]).expect("certificate");
        let mut files = TlsFiles {
            certificate: write("one.pem", one.cert.pem()),
            key: write("one.key", one.signing_key.serialize_pem()),
            key_password: None,
            authority: write("ca.pem", one.cert.pem()),
            client_auth: false,
            http_client_auth: HttpClientAuth::None,
        };
        assert!(External::load(&files).is_ok());
        files.key = write("other.key", other.signing_key.serialize_pem());
        let error = External::load(&files).map(drop).expect_err("refused");
        assert!(
            error
                .to_string()
                .contains("security.tls_key: does not match"),
            "{error}"
        );
    }
}
