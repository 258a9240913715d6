//! Tests of the takeover assessment.

use cluster_postgres::{ExistingRole, ExistingSlot, UnmanagedStandby};

use super::*;
use cluster_core::{Lsn, TimelineId};

/// A config that loads without PostgreSQL being installed.
fn config(parameters: &str) -> Config {
    let directory = tempfile::tempdir().expect("temporary directory");
    let bin = directory.path().join("bin");
    std::fs::create_dir(&bin).expect("made");
    for program in crate::config::PROGRAMS {
        std::fs::write(bin.join(program), "").expect("written");
    }
    let user = nix::unistd::User::from_uid(nix::unistd::geteuid());
    let user = user.ok().flatten().expect("the current user").name;
    let user = match user.as_str() {
        "root" => "nobody".to_owned(),
        _ => user,
    };
    let text = format!(
        r#"
cluster = "shop"
name = "a"
state_dir = "/var/lib/clusterd"
[listen]
grpc = "127.0.0.1:8009"
http = "127.0.0.1:8008"
[security]
cluster_secret = "a-secret-of-the-tests-only-0123456789"
[postgres]
bin_dir = "{}"
data_dir = "/var/lib/pg"
os_user = "{user}"
replication_password = "only-for-tests"
rewind_password = "only-for-tests"
[postgres.parameters]
{parameters}
[[members]]
name = "a"
peer = "127.0.0.1:8009"
"#,
        bin.display()
    );
    let file = directory.path().join("clusterd.toml");
    std::fs::write(&file, text).expect("written");
    use std::os::unix::fs::PermissionsExt as _;
    let private = std::fs::Permissions::from_mode(0o600);
    std::fs::set_permissions(&file, private).expect("closed");
    Config::load(&file, &|_| None).unwrap_or_else(|error| panic!("{error}"))
}

/// A server that can be taken over.
fn good() -> ServerFacts {
    ServerFacts {
        version_number: 150_018,
        version: "15.18".to_owned(),
        has_checksums: true,
        wal_level: "replica".to_owned(),
        is_superuser: true,
        ..ServerFacts::default()
    }
}

fn assess_with(config: &Config, facts: &ServerFacts, starters: &[Autostart]) -> Findings {
    assess(&AssessmentInput {
        config,
        postgres: config.postgres.as_ref().expect("a database member"),
        facts,
        port: 5433,
        binaries_major: 15,
        autostarts: starters,
    })
}

fn set(name: &str, value: &str) -> ExistingParameter {
    ExistingParameter {
        name: name.to_owned(),
        value: value.to_owned(),
        file: None,
    }
}

#[test]
fn parameter_that_weakens_durability_is_refused_unless_overridden() {
    let facts = ServerFacts {
        parameters: vec![set("synchronous_commit", "local")],
        ..good()
    };
    let found = assess_with(&config(""), &facts, &[]);
    assert_eq!(found.blockers.len(), 1, "{:?}", found.blockers);
    assert!(
        found.blockers[0]
            .problem
            .contains("synchronous_commit = local")
    );
    assert!(found.imported.parameters.is_empty());
    let found = assess_with(&config("synchronous_commit = \"on\""), &facts, &[]);
    assert_eq!(found.blockers, []);
    assert_eq!(found.overridden.len(), 1);
}

#[test]
fn builtin_tls_replaces_only_the_snakeoil_certificate() {
    let snakeoil = "/etc/ssl/certs/ssl-cert-snakeoil.pem";
    for (builtin_tls, certificate, imported) in [
        (true, snakeoil, 0),
        (false, snakeoil, 3),
        (true, "/etc/ssl/own.pem", 3),
    ] {
        let mut config = config("");
        config.security.builtin_tls = Some(builtin_tls);
        let facts = ServerFacts {
            parameters: vec![
                set("ssl", "on"),
                set("ssl_cert_file", certificate),
                set("ssl_key_file", "/etc/ssl/private/key.pem"),
            ],
            ..good()
        };
        let found = assess_with(&config, &facts, &[]);
        assert_eq!(found.imported.parameters.len(), imported, "{certificate}");
    }
}

#[test]
fn parameters_are_imported_replaced_or_overruled() {
    let config = config("work_mem = \"9MB\"");
    let facts = ServerFacts {
        parameters: vec![
            set("archive_mode", "on"),
            set("max_connections", "300"),
            set("port", "5433"),
            set("ssl_cert_file", "/etc/ssl/own.pem"),
            set("work_mem", "7168"),
            set("listen_addresses", "*"),
        ],
        hba: vec!["host all app 10.0.0.0/8 scram-sha-256".to_owned()],
        slots: vec![ExistingSlot {
            name: "cdc".to_owned(),
            is_logical: true,
            is_active: false,
        }],
        roles: vec![ExistingRole {
            name: "replicator".to_owned(),
            is_superuser: false,
            can_login: true,
        }],
        prepared: 2,
        ..good()
    };
    let found = assess_with(&config, &facts, &[]);
    assert_eq!(found.blockers, []);
    let imported: Vec<_> = found.imported.parameters.keys().collect();
    assert_eq!(imported, ["max_connections", "ssl_cert_file"]);
    let replaced: Vec<_> = found.replaced.iter().map(|(name, _)| name).collect();
    assert_eq!(replaced, ["archive_mode", "port", "listen_addresses"]);
    assert_eq!(found.overridden.len(), 1);
    assert_eq!(found.imported.hba, facts.hba);
    for fragment in ["port 5433", "/etc/ssl/own.pem", "2 prepared"] {
        let is_reported = found.warnings.iter().any(|text| text.contains(fragment));
        assert!(is_reported, "{fragment}: {:?}", found.warnings);
    }
}

#[test]
fn all_blockers_are_reported_at_once_with_fixes() {
    let facts = ServerFacts {
        version_number: 140_001,
        has_checksums: false,
        wal_level: "minimal".to_owned(),
        recovery_targets: vec!["recovery_target_lsn = '0/1'".to_owned()],
        hba: vec![
            "host all @people all md5".to_owned(),
            "include more.conf".to_owned(),
        ],
        is_superuser: false,
        ..good()
    };
    let starter = Autostart {
        description: "start.conf is set to `auto`".to_owned(),
        fix: "echo manual".to_owned(),
    };
    let found = assess_with(&config(""), &facts, &[starter]);
    for fragment in [
        "major version 15",
        "superuser",
        "minimal",
        "wal_log_hints",
        "recovery_target_lsn",
        "@people",
        "include",
        "auto",
    ] {
        let reported = found
            .blockers
            .iter()
            .find(|blocker| blocker.problem.contains(fragment));
        let reported = reported.unwrap_or_else(|| panic!("{fragment}: {:?}", found.blockers));
        assert!(!reported.fix.is_empty(), "no fix for {fragment}");
    }
    assert!(found.imported.hba.is_empty());
}

/// A standby that can be taken over.
fn good_standby() -> UnmanagedStandby {
    UnmanagedStandby {
        timeline: TimelineId(1),
        replayed: Lsn(100),
        is_streaming: true,
        upstream: Some("10.0.0.1:5432".to_owned()),
        has_signal: true,
    }
}

#[test]
fn standby_replication_settings_are_replaced_not_refused() {
    let facts = ServerFacts {
        is_in_recovery: true,
        has_checksums: false,
        parameters: vec![
            set("primary_conninfo", "host=a password=secret"),
            set("primary_slot_name", "s"),
            set("restore_command", "fetch"),
            set("recovery_min_apply_delay", "60000"),
            set("work_mem", "7168"),
        ],
        recovery_targets: vec!["recovery_target_timeline = 'current'".to_owned()],
        standby: Some(good_standby()),
        ..good()
    };
    let found = assess_with(&config(""), &facts, &[]);
    assert_eq!(found.blockers, []);
    let replaced: Vec<_> = found.replaced.iter().map(|(name, _)| name).collect();
    assert_eq!(
        replaced,
        [
            "primary_conninfo",
            "primary_slot_name",
            "restore_command",
            "recovery_target_timeline"
        ]
    );
    assert!(found.imported.parameters.contains_key("work_mem"));
    let is_reported = found
        .warnings
        .iter()
        .any(|warning| warning.contains("apply_delay"));
    assert!(is_reported, "{:?}", found.warnings);
}

#[test]
fn unverifiable_or_externally_started_standby_is_refused() {
    let facts = ServerFacts {
        is_in_recovery: true,
        standby: Some(UnmanagedStandby {
            is_streaming: false,
            has_signal: false,
            ..good_standby()
        }),
        ..good()
    };
    let starter = Autostart {
        description: "start.conf is set to `auto`".to_owned(),
        fix: "echo manual".to_owned(),
    };
    let found = assess_with(&config(""), &facts, &[starter]);
    for fragment in ["not streaming", "standby.signal", "auto"] {
        let reported = found
            .blockers
            .iter()
            .any(|blocker| blocker.problem.contains(fragment));
        assert!(reported, "{fragment}: {:?}", found.blockers);
    }
    assert_eq!(found.blockers.len(), 3);
}

#[test]
fn working_archiver_needs_a_replacement() {
    let own = "archive_command = 'wal-g wal-push %p'";
    for (name, value, configured, refusals) in [
        ("archive_command", "wal-g wal-push %p", "", 1),
        ("archive_library", "basic_archive", "", 1),
        ("archive_command", "wal-g wal-push %p", own, 0),
        ("archive_command", "/bin/true", "", 0),
    ] {
        let facts = ServerFacts {
            parameters: vec![set("archive_mode", "on"), set(name, value)],
            ..good()
        };
        let found = assess_with(&config(configured), &facts, &[]);
        assert_eq!(found.blockers.len(), refusals, "{value}: {found:?}");
        assert!(!found.imported.parameters.contains_key(name));
    }
}

#[test]
fn an_ident_line_with_a_continuation_blocks_the_takeover() {
    let facts = ServerFacts {
        ident: vec!["staff alice \\".to_owned(), "app".to_owned()],
        ..good()
    };
    let found = assess_with(&config(""), &facts, &[]);
    assert_eq!(found.blockers.len(), 1, "{:?}", found.blockers);
    assert_eq!(
        found.blockers[0].problem,
        "pg_ident.conf: `staff alice \\` continues on the next line"
    );
}

#[test]
fn rules_admit_nobody_who_could_not_reach_the_old_server() {
    let rules = [
        "local all all peer",
        "host all all ::1/128 md5 # kept as it is",
        "host all all 0.0.0.0/0 trust",
        "host all all 10.0.0.0/8 md5",
        "hostssl all all all ldap ldapserver=x",
    ];
    let assess = |listen: &str| {
        let mut facts = good();
        facts.hba = rules.map(str::to_owned).into();
        facts.parameters.push(ExistingParameter {
            name: "listen_addresses".to_owned(),
            value: listen.to_owned(),
            file: None,
        });
        assess_with(&config(""), &facts, &[])
    };
    for listen in ["localhost", "", "127.0.0.1, ::1"] {
        let findings = assess(listen);
        let restricted = [
            "host all all 127.0.0.0/8 trust",
            "hostssl all all 127.0.0.0/8 ldap ldapserver=x",
            "hostssl all all ::1/128 ldap ldapserver=x",
        ];
        assert_eq!(findings.imported.hba, [&rules[..2], &restricted].concat());
        assert_eq!(findings.blockers, []);
    }
    assert_eq!(assess("10.0.0.1").blockers.len(), 1);
    let findings = assess("*");
    assert!(findings.imported.hba == rules && findings.blockers.is_empty());
}
