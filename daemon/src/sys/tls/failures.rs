//! Logs and remembers the handshakes that fail because of a certificate.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use parking_lot::Mutex;
use rustls::AlertDescription::{
    BadCertificate, CertificateExpired, CertificateUnknown, DecryptError, UnknownCA,
    UnsupportedCertificate,
};
use tokio::time::Instant;

/// The minimum time between two warnings with the same message.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// How long a refusal is reported. Members reconnect more often than this.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(15);

/// When and why this member last refused the external certificate of each host that it calls.
static REFUSED: Mutex<BTreeMap<String, (Instant, String)>> = Mutex::new(BTreeMap::new());

pub(super) fn note_refused(host: &str, error: &io::Error) {
    warn(
        "could not verify the certificate in another member's security.tls_cert",
        host,
        error,
    );
    let text = format!("this member refuses security.tls_cert of {host}: {error}");
    let mut refused = REFUSED.lock();
    refused.insert(host.to_owned(), (Instant::now(), text));
}

/// The certificates that this member has just refused. Their owners may be unable to report it.
pub fn refused_certificates() -> Vec<String> {
    let mut refused = REFUSED.lock();
    refused.retain(|_, (at, _)| at.elapsed() < REFUSAL_LIFETIME);
    refused.values().map(|(_, text)| text.clone()).collect()
}

pub(super) fn cause(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

pub(super) fn warn(message: &'static str, host: &str, error: &io::Error) {
    static WARNED_AT: Mutex<BTreeMap<&str, Instant>> = Mutex::new(BTreeMap::new());
    let mut warned_at = WARNED_AT.lock();
    if warned_at
        .get(message)
        .is_none_or(|time| time.elapsed() >= WARNING_INTERVAL)
    {
        warned_at.insert(message, Instant::now());
        tracing::warn!(host, %error, "{message}");
    }
}

/// Logs why the handshake with the client on `host` failed, if either side refused a certificate.
pub fn log_refusal(host: &str, is_external: bool, error: &io::Error) {
    let message = match cause(error) {
        Some(rustls::Error::InvalidCertificate(_)) => "could not verify a client's certificate",
        Some(rustls::Error::AlertReceived(
            BadCertificate
            | CertificateExpired
            | CertificateUnknown
            | DecryptError
            | UnknownCA
            | UnsupportedCertificate,
        )) => {
            if is_external {
                "a client refused the certificate in security.tls_cert"
            } else {
                "a client refused this member's built-in certificate"
            }
        }
        _ => return,
    };
    warn(message, host, error);
}
