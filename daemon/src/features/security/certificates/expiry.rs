//! Notice of certificates that expire soon.

use cluster_core::base::check::Problem;

/// How long before its expiry a certificate or token is reported.
pub const EXPIRY_NOTICE_DAYS: u64 = 14;
/// One day.
pub const DAY_MS: u64 = 24 * 3600 * 1000;

/// Whether an expiry is close enough to be reported.
pub fn is_near(expires_unix_ms: u64, now_ms: u64) -> bool {
    expires_unix_ms.saturating_sub(now_ms) < EXPIRY_NOTICE_DAYS * DAY_MS
}

/// Describes the certificates that expire soon or have expired. Their times are Unix seconds.
pub fn expiring(expiries: &[(&str, i64)], now_ms: u64) -> Vec<Problem> {
    let mut found = Vec::new();
    for (name, seconds) in expiries {
        let expires_ms = u64::try_from(*seconds).unwrap_or(0).saturating_mul(1000);
        if !is_near(expires_ms, now_ms) {
            continue;
        }
        let message = match expires_ms.checked_sub(now_ms) {
            Some(left) => format!(
                "certificate {name} expires within {} days",
                left / DAY_MS + 1
            ),
            None => format!("certificate {name} has expired"),
        };
        let remedy = match *name {
            "builtin" => "find out why it was not renewed: `clusterctl tls status`",
            "builtin-ca" => "replace the CA: `clusterctl tls rotate-ca`",
            "external-ca" => "renew the CA in security.tls_ca, then run `clusterctl reload`",
            _ => "renew the certificate or its issuer, then run `clusterctl reload`",
        };
        found.push(Problem {
            message,
            remedy: remedy.to_owned(),
        });
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_reported_shortly_before_and_after_its_expiry() {
        let day = 24 * 3600;
        let expiries = [
            ("external", 99 * day),
            ("external-ca", 102 * day + 1),
            ("builtin", 200 * day),
        ];
        let found = expiring(&expiries, 100 * DAY_MS);
        let messages: Vec<&str> = found.iter().map(|found| found.message.as_str()).collect();
        assert_eq!(
            messages,
            [
                "certificate external has expired",
                "certificate external-ca expires within 3 days"
            ]
        );
    }
}
