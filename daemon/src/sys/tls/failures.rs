//! Logs the handshakes that fail because of a certificate.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use rustls::AlertDescription::{
    BadCertificate, CertificateExpired, CertificateUnknown, DecryptError, UnknownCA,
    UnsupportedCertificate,
};
use tokio::time::Instant;

/// The minimum time between two warnings with the same message.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

pub(super) fn cause(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

pub(super) fn warn(message: &'static str, host: &str, error: &io::Error) {
    static WARNED_AT: Mutex<BTreeMap<&str, Instant>> = Mutex::new(BTreeMap::new());
    let mut warned_at = WARNED_AT.lock().unwrap_or_else(PoisonError::into_inner);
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
