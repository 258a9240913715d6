//! Connection strings and the passfile, quoted. Passwords appear in the passfile only.

use std::sync::atomic::Ordering;

use cluster_core::base::postgres::Follows;
use cluster_core::base::remote_primary;
use cluster_core::{Epoch, MemberName};
pub use postgres_protocol::escape::{
    escape_identifier as quote_identifier, escape_literal as quote_literal,
};

use crate::Major;
use crate::options::{PostgresOptions, Upstream};
use crate::session::USER_OPTIONS;

/// The passfile's name in the state directory.
pub const PASSFILE: &str = "passfile";

/// The name of the built-in CAs' certificates in the state directory.
pub const TRUSTED_FILE: &str = "builtin-ca.crt";

/// Makes the upstream drop a dead standby within seconds. Other consumers keep the server's value.
///
/// A terminated WAL sender ignores `wal_sender_timeout` while it sends its error message. With a
/// full send buffer it would hold its slot, and block checkpoints, until TCP gives up.
const STREAMING_OPTIONS: &str = "-c tcp_user_timeout=5s -c wal_sender_timeout=5s";

/// Makes the server drop an idle probe whose link is lost, which would keep a WAL sender for hours.
const PROBE_OPTIONS: &str = "-c tcp_keepalives_idle=5 -c tcp_keepalives_interval=1 -c tcp_keepalives_count=5 \
     -c tcp_user_timeout=10000";

/// Makes a session read-only exactly if its server is in recovery, which is how libpq and the probe
/// find another cluster's primary. `target_session_attrs=primary` would need PostgreSQL 14.
const READ_WRITE: &str = "-c default_transaction_read_only=off";

/// Keeps a replication connection open between its commands. The role's own settings do not apply to
/// such a connection.
fn idle_options(major: Major) -> &'static str {
    if major.has_idle_session_timeout() {
        "-c idle_session_timeout=0"
    } else {
        ""
    }
}

/// Quotes a value of a libpq connection string.
pub fn quote_value(value: &str) -> String {
    format!("'{}'", value.replace('\\', "\\\\").replace('\'', "\\'"))
}

/// The user's own `sslmode` or CA takes precedence. The built-in CA issues server certificates only
/// to members, so `verify-ca` proves that the server is one.
fn verifies_with_builtin_ca(options: &PostgresOptions) -> bool {
    let tls = &options.replication_tls;
    tls.builtin.verifies.load(Ordering::Acquire)
        && tls.sslmode.is_none()
        && tls.root_certificate.is_none()
}

/// The options common to all connections to an upstream.
fn base<'a>(
    options: &'a PostgresOptions,
    upstream: &Upstream,
    user: &str,
    settings: &str,
) -> Vec<(&'a str, String)> {
    let mut pairs = Vec::new();
    let address = (upstream.host.as_str(), upstream.port);
    if upstream.member.as_str() == remote_primary::REMOTE {
        pairs.push(("target_session_attrs", "read-write".to_owned()));
        pairs.extend(to_other_cluster(options, address, user, settings));
        return pairs;
    }
    if verifies_with_builtin_ca(options) {
        let trusted = options.state_dir.join(TRUSTED_FILE);
        pairs.push(("sslmode", "verify-ca".to_owned()));
        pairs.push(("sslrootcert", trusted.display().to_string()));
    }
    pairs.extend(connection(options, address, user, settings));
    pairs
}

/// The options common to all connections to another cluster. Its CAs replace those for members.
fn to_other_cluster<'a>(
    options: &'a PostgresOptions,
    address: (&str, u16),
    user: &str,
    settings: &str,
) -> Vec<(&'a str, String)> {
    let mut pairs = connection(options, address, user, &format!("{READ_WRITE} {settings}"));
    // Its hosts are tried in turn.
    if let Some((_, seconds)) = pairs.iter_mut().find(|(key, _)| *key == "connect_timeout") {
        *seconds = "3".to_owned();
    }
    if let Some(authority) = options.source_authority() {
        let mode = if authority.checks_names {
            "verify-full"
        } else {
            "verify-ca"
        };
        pairs.retain(|(key, _)| !["sslmode", "sslrootcert"].contains(key));
        pairs.push(("sslmode", mode.to_owned()));
        pairs.push(("sslrootcert", authority.file.display().to_string()));
    }
    pairs
}

/// The options common to all connections to another server: address, TLS and timeouts.
fn connection<'a>(
    options: &'a PostgresOptions,
    (host, port): (&str, u16),
    user: &str,
    settings: &str,
) -> Vec<(&'a str, String)> {
    let passfile = options.state_dir.join(PASSFILE);
    let mut pairs = vec![
        // In this format libpq expects IPv6 addresses without brackets.
        ("host", host.replace(['[', ']'], "")),
        ("port", port.to_string()),
        ("user", user.to_owned()),
        ("passfile", passfile.display().to_string()),
        // It includes the login. `tcp_user_timeout` finds a lost host sooner.
        (
            "connect_timeout",
            crate::limits::LOGIN.as_secs().to_string(),
        ),
        // Detect a dead peer within seconds rather than hours.
        ("keepalives_idle", "2".to_owned()),
        ("keepalives_interval", "1".to_owned()),
        ("keepalives_count", "3".to_owned()),
        ("tcp_user_timeout", "5000".to_owned()),
        ("gssencmode", "disable".to_owned()),
    ];
    let tls = &options.replication_tls;
    if let Some(mode) = &tls.sslmode {
        pairs.push(("sslmode", mode.clone()));
    }
    for (key, path) in [
        ("sslrootcert", &tls.root_certificate),
        ("sslcert", &tls.certificate),
        ("sslkey", &tls.key),
    ] {
        if let Some(path) = path {
            pairs.push((key, path.display().to_string()));
        }
    }
    // libpq uses the last occurrence of a key.
    let extra = tls.extra.iter().filter(|(key, _)| *key != "options");
    pairs.extend(extra.map(|(key, value)| (key.as_str(), value.clone())));
    // So does the server, so configured options override ours individually.
    let configured = tls.extra.get("options").map_or("", String::as_str);
    let settings = format!("{settings} {configured}");
    pairs.push(("options", settings.trim().to_owned()));
    pairs
}

fn join(pairs: &[(&str, String)]) -> String {
    let words: Vec<String> = pairs
        .iter()
        .map(|(key, value)| format!("{key}={}", quote_value(value)))
        .collect();
    words.join(" ")
}

/// Builds `primary_conninfo`. The upstream's member name is stored as `fallback_application_name`,
/// which libpq ignores when `application_name` is set, so that [`follows`] can read it back.
pub fn streaming(options: &PostgresOptions, upstream: &Upstream) -> String {
    let mut pairs = base(
        options,
        upstream,
        &options.replication.name,
        STREAMING_OPTIONS,
    );
    // Not used for streaming: slot synchronization connects to this database (PostgreSQL 17 and
    // later).
    pairs.push(("dbname", "postgres".to_owned()));
    pairs.push((
        "application_name",
        upstream.application_name(&options.member),
    ));
    pairs.push(("fallback_application_name", upstream.member.to_string()));
    join(&pairs)
}

/// The connection string of pg_basebackup.
pub fn basebackup(options: &PostgresOptions, major: Major, upstream: &Upstream) -> String {
    let role = &options.replication.name;
    let mut pairs = base(options, upstream, role, idle_options(major));
    pairs.push(("application_name", format!("clone~{}", options.member)));
    join(&pairs)
}

/// The connection string for replication protocol commands such as `IDENTIFY_SYSTEM`.
pub fn replication_command(options: &PostgresOptions, upstream: &Upstream) -> String {
    let mut pairs = base(options, upstream, &options.replication.name, "");
    pairs.push(("replication", "true".to_owned()));
    pairs.push(("application_name", format!("line~{}", options.member)));
    join(&pairs)
}

/// The connection string of a lasting replication connection to a primary or standby of another
/// cluster.
pub fn probe(options: &PostgresOptions, major: Major, host: &str, port: u16) -> String {
    let role = &options.replication.name;
    let settings = format!("{PROBE_OPTIONS} {}", idle_options(major));
    let mut pairs = to_other_cluster(options, (host, port), role, &settings);
    pairs.push(("replication", "true".to_owned()));
    pairs.push(("application_name", format!("_probe~{}", options.member)));
    join(&pairs)
}

/// The connection string of pg_rewind.
pub fn rewind(options: &PostgresOptions, upstream: &Upstream, database: &str) -> String {
    let mut pairs = base(options, upstream, &options.rewind.name, USER_OPTIONS);
    pairs.push(("dbname", database.to_owned()));
    pairs.push(("application_name", format!("rewind~{}", options.member)));
    join(&pairs)
}

/// Extracts the upstream member and the epoch from a `primary_conninfo` that we generated.
pub fn follows(conninfo: &str) -> Option<Follows> {
    let value = |key: &str| {
        let start = conninfo.find(&format!("{key}='"))?;
        // `application_name` is a suffix of `fallback_application_name`, so match only at the start
        // of a word.
        let start = if start > 0 && conninfo.as_bytes()[start - 1] != b' ' {
            start + 1 + conninfo[start + 1..].find(&format!(" {key}='"))? + 1
        } else {
            start
        };
        let rest = &conninfo[start + key.len() + 2..];
        rest.split('\'').next().map(str::to_owned)
    };
    let member: MemberName = value("fallback_application_name")?.parse().ok()?;
    let name = value("application_name")?;
    let epoch = name.rsplit('~').next()?.parse().ok()?;
    Some(Follows {
        member,
        epoch: Epoch(epoch),
    })
}

/// One line of a passfile, for any host and database.
pub fn passfile_line(user: &str, password: &str) -> String {
    let escape = |text: &str| text.replace('\\', "\\\\").replace(':', "\\:");
    format!("*:*:*:{}:{}\n", escape(user), escape(password))
}

/// This member's passfile, with the roles that it uses to connect to other members.
pub fn passfile(options: &PostgresOptions) -> String {
    [&options.replication, &options.rewind]
        .iter()
        .map(|role| passfile_line(&role.name, options.rotated.of(role).expose()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Role, Secret};
    use cluster_core::Incarnation;
    use cluster_core::features::settings::literal;

    fn options() -> PostgresOptions {
        let role = |name: &str| Role {
            name: name.into(),
            password: Secret::new("p:a\\ss"),
        };
        PostgresOptions::new(
            "n1".parse().expect("valid"),
            "/bin".into(),
            "/data".into(),
            "/state".into(),
            role("replicator"),
            role("rewinder"),
        )
    }

    fn upstream() -> Upstream {
        Upstream {
            member: "n-2".parse().expect("valid"),
            host: "10.0.0.2".into(),
            port: 5433,
            epoch: Epoch(12),
            incarnation: Incarnation(1),
            is_forward: false,
            only_named: false,
            slot: None,
        }
    }

    #[test]
    fn upstream_is_parsed_from_conninfo() {
        let text = streaming(&options(), &upstream());
        assert_eq!(
            follows(&text),
            Some(Follows {
                member: "n-2".parse().expect("valid"),
                epoch: Epoch(12)
            })
        );
        assert!(
            text.contains(" application_name='n1~00000001~12'"),
            "{text}"
        );
        assert_eq!(follows(""), None);
        assert_eq!(follows("host='x' application_name='walreceiver'"), None);
    }

    #[test]
    fn streaming_sets_its_own_timeout_and_keeps_configured_options() {
        let mut options = options();
        let more = &mut options.replication_tls.extra;
        more.insert("options".into(), "-c work_mem=1MB".into());
        let text = streaming(&options, &upstream());
        assert!(text.contains("-c wal_sender_timeout=5s -c work_mem=1MB'"));
    }

    #[test]
    fn only_connections_to_another_cluster_trust_its_ca() {
        let mut options = options();
        let tls = &mut options.replication_tls;
        tls.sslmode = Some("prefer".into());
        tls.root_certificate = Some("/own.crt".into());
        tls.source = Some(crate::SourceAuthority {
            file: "/source.crt".into(),
            checks_names: true,
        });
        let all = |upstream: &Upstream| {
            [
                streaming(&options, upstream),
                basebackup(&options, Major(13), upstream),
                replication_command(&options, upstream),
                rewind(&options, upstream, "postgres"),
            ]
        };
        let remote = Upstream {
            member: remote_primary::RemotePrimary::name(),
            ..upstream()
        };
        let probe = probe(&options, Major(13), "db1", 5432);
        for text in all(&remote).into_iter().chain([probe]) {
            assert!(text.contains("sslmode='verify-full' sslrootcert='/source.crt'"));
            assert!(!text.contains("prefer") && !text.contains("own.crt"));
            assert!(text.contains(READ_WRITE) && !text.contains("idle_session"));
        }
        for text in all(&upstream()) {
            assert!(text.contains("/own.crt") && !text.contains("/source.crt"));
        }
    }

    #[test]
    fn ipv6_hosts_have_no_brackets() {
        let mut upstream = upstream();
        upstream.host = "[fd00::2],::1".into();
        assert!(streaming(&options(), &upstream).starts_with("host='fd00::2,::1' "));
    }

    #[test]
    fn a_password_is_in_the_passfile_and_nowhere_else() {
        let options = options();
        for text in [
            streaming(&options, &upstream()),
            basebackup(&options, Major(15), &upstream()),
            rewind(&options, &upstream(), "postgres"),
        ] {
            assert!(!text.contains("ss'") && !text.contains("p:a"), "{text}");
        }
        assert_eq!(
            passfile(&options),
            "*:*:*:replicator:p\\:a\\\\ss\n*:*:*:rewinder:p\\:a\\\\ss\n"
        );
    }

    #[test]
    fn quotes_are_escaped() {
        assert_eq!(quote_value("a'b\\"), "'a\\'b\\\\'");
        assert_eq!(literal::quote("a'b\\"), "'a''b\\\\'");
        assert_eq!(quote_identifier("a\"b"), "\"a\"\"b\"");
        assert_eq!(quote_literal("a'b"), "'a''b'");
    }
}
