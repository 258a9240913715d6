//! Explains a failed connection in the operator's words.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::path::Path;

use cluster_host::error_chain;

use super::config::DEFAULT_ENDPOINT;

/// The cause of a failed connection, without the layers of the transport.
pub(super) fn cause(error: &tonic::transport::Error) -> String {
    let mut source = error.source();
    while let Some(inner) = source {
        if let Some(
            kind @ (ErrorKind::ConnectionRefused
            | ErrorKind::HostUnreachable
            | ErrorKind::NetworkUnreachable
            | ErrorKind::TimedOut),
        ) = inner.downcast_ref::<io::Error>().map(io::Error::kind)
        {
            return kind.to_string();
        }
        source = inner.source();
    }
    let chain = error_chain(error);
    chain.trim_start_matches("transport error: ").to_owned()
}

/// The next step after `failures`, on a line of its own. `daemon_config` exists on a member's host.
pub(super) fn hint(failures: &str, daemon_config: &Path) -> &'static str {
    let refused = ErrorKind::ConnectionRefused.to_string();
    if failures.contains(&rustls::CertificateError::UnknownIssuer.to_string()) {
        "\nPass the CA that issued the members' certificates with --tls-ca, or set tls_ca and \
         remove state_dir in clusterctl.toml."
    } else if failures == format!("{DEFAULT_ENDPOINT}: {refused}")
        && matches!(daemon_config.try_exists(), Ok(false))
    {
        "\nNo cluster is set up on this host. Create one with `clusterctl init`, join one with \
         `clusterctl join`,\nor name the members of another with --endpoints."
    } else if failures.contains(&refused) {
        "\nWhere the connection is refused, check the address, or start the daemon with \
         `systemctl start clusterd`.\n`journalctl -u clusterd` shows why it stopped."
    } else {
        ""
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_host_is_told_from_a_stopped_daemon() {
        let directory = tempfile::tempdir().unwrap();
        let (present, absent) = (directory.path(), directory.path().join("absent"));
        let local = "localhost:8009: connection refused";
        assert!(hint(local, &absent).contains("clusterctl init"));
        assert!(hint(local, present).contains("systemctl start"));
        assert!(hint("db1:8009: connection refused", &absent).contains("systemctl start"));
        assert_eq!(hint("db1:8009: timed out", &absent), "");
    }
}
