//! Keeps a change of the security settings from locking out the operator who makes it.

use std::net::IpAddr;

use axum::http::Extensions;
use cluster_core::features::settings::switches::{HttpClientAuth, Switches};

/// Request extension: how the caller reached this member.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Origin {
    pub(crate) address: Option<IpAddr>,
    pub(crate) has_certificate: bool,
    /// Whether this member requires TLS with the operator's own certificates.
    pub(crate) has_own_pki: bool,
}

impl Origin {
    pub(crate) fn of(extensions: &Extensions) -> Origin {
        extensions.get::<Origin>().copied().unwrap_or_default()
    }

    /// Refuses a change that would exclude this caller, or that could not take effect.
    pub(crate) fn check(self, before: &Switches, next: &Switches) -> Result<(), String> {
        if next.write_allowlist != before.write_allowlist
            && next.admits(self.address) == Some(false)
        {
            let address = self
                .address
                .map_or("the admin socket".to_owned(), |it| it.to_string());
            return Err(format!(
                "security.write_allowlist: would lock you out, because this request comes from \
                 {address} (add it, or run the command from an address in the list)"
            ));
        }
        let least = before.http_client_auth.unwrap_or(HttpClientAuth::None);
        let (key, needs_certificate) = if next.client_auth == Some(true)
            && before.client_auth != Some(true)
        {
            ("client_auth", true)
        } else if next.http_client_auth > Some(least) {
            // gRPC remains available to undo it.
            ("http_client_auth", false)
        } else if next.plain_http_probes == Some(false) && before.plain_http_probes != Some(false) {
            ("plain_http_probes", false)
        } else {
            return Ok(());
        };
        if !self.has_own_pki {
            return Err(format!(
                "security.{key}: applies only to your own PKI, which needs tls_cert, tls_key, tls_ca \
                 and tls_mode = \"require\" in the config files"
            ));
        }
        if needs_certificate && !self.has_certificate {
            return Err(format!(
                "security.{key}: would lock you out, because this request has no valid client \
                 certificate (see --tls-cert)"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_must_meet_the_new_requirements() {
        let next = Switches {
            write_allowlist: Some(vec!["10.0.0.0/8".to_owned()]),
            client_auth: Some(true),
            ..Switches::default()
        };
        for (address, has_certificate, has_own_pki, is_accepted) in [
            ("10.0.0.1", true, true, true),
            ("192.0.2.1", true, true, false),
            ("10.0.0.1", false, true, false),
            ("10.0.0.1", true, false, false),
        ] {
            let origin = Origin {
                address: address.parse().ok(),
                has_certificate,
                has_own_pki,
            };
            assert_eq!(
                origin.check(&Switches::default(), &next).is_ok(),
                is_accepted
            );
            assert_eq!(origin.check(&next, &Switches::default()), Ok(()));
        }
    }
}
