//! Tests the import of a Patroni file: the generated configuration, the secret files, and the
//! report of settings that are not carried over.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use clusterctl::installer::args::ImportPatroni;
use clusterctl::installer::import_patroni::{Host, run_on};

fn sample(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/patroni")
        .join(name)
}

fn golden(name: &str, text: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/golden")
        .join(name);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(&path, text).expect("written");
    }
    let wanted = fs::read_to_string(&path).unwrap_or_default();
    assert_eq!(
        text,
        wanted,
        "{} (UPDATE_GOLDEN=1 rewrites it)",
        path.display()
    );
}

/// A host with one PostgreSQL installation and no Patroni variables.
fn host() -> Host {
    Host {
        working_dir: "/srv".into(),
        installations: vec!["/usr/lib/postgresql/15/bin".into()],
        ..Host::default()
    }
}

fn args(folder: &Path, dynamic: Option<&str>) -> ImportPatroni {
    let members = ["pg_1=10.0.0.1", "pg_2=10.0.0.2:9009", "w=10.0.0.9:witness"];
    ImportPatroni {
        file: sample("patroni.yml"),
        members: members.map(str::to_owned).to_vec(),
        dynamic: dynamic.map(sample),
        folder: folder.join("made"),
    }
}

#[test]
fn imports_patroni_config_and_reports_dropped_keys() {
    for (dynamic, name) in [
        (None, "import_patroni"),
        (Some("dynamic.yml"), "import_patroni_dynamic"),
    ] {
        let folder = tempfile::tempdir().expect("a folder");
        let args = args(folder.path(), dynamic);
        let report = run_on(&args, &host()).expect("the import succeeds");
        let read = |name: &str| fs::read_to_string(args.folder.join(name)).expect("written");
        let (config, left) = (read("clusterd.toml"), read("not-carried-over.txt"));
        golden(&format!("{name}.toml"), &config);
        golden(&format!("{name}.txt"), &left);
        for secret in [
            "rest-secret",
            "super-secret",
            "repl-secret",
            "rewind 'secret'",
        ] {
            for text in [&config, &left, &report.human, &report.data.to_string()] {
                assert!(!text.contains(secret), "{secret}");
            }
        }
        assert_eq!(read("rewind-password"), "rewind 'secret'\n");
        let mode = |name: &str| {
            let meta = fs::metadata(args.folder.join(name)).expect("written");
            meta.permissions().mode() & 0o777
        };
        assert_eq!(mode("replication-password"), 0o600);
        assert_eq!(mode("clusterd.toml"), 0o600);
        assert!(
            run_on(&args, &host()).is_err(),
            "an existing directory must not be written to"
        );
    }
}

#[test]
fn invalid_input_reports_all_errors_and_writes_nothing() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("patroni.yml");
    fs::write(&file, "name: pg_1\npostgresql: {listen: 'x:port'}\n").expect("written");
    let mut bad = args(folder.path(), None);
    bad.file = file;
    bad.members = vec!["db2=10.0.0.2".to_owned()];
    let error = run_on(&bad, &Host::default()).expect_err("required keys are missing");
    for expected in [
        "scope: missing",
        "`pg-1` is not listed in --members",
        "postgresql.data_dir: missing",
        "postgresql.bin_dir: missing",
        "postgresql.authentication.replication.password: missing",
        "`port` is not a valid port",
    ] {
        assert!(
            error.message.contains(expected),
            "{expected} in {}",
            error.message
        );
    }
    bad.members = ["db1", "a=", "b=h", "b=i"].map(str::to_owned).to_vec();
    bad.file = folder.path().join("nowhere.yml");
    let error = run_on(&bad, &Host::default()).expect_err("every argument is invalid");
    assert_eq!(error.message.lines().count(), 4, "{}", error.message);
    assert!(!bad.folder.exists());
}

/// A small valid file. The tests add a second one to its directory.
const BASE: &str = "scope: shop
name: pg_1
postgresql:
  data_dir: /srv/absent
  authentication: {replication: {username: repl, password: one}}
";

/// The files that an import wrote.
#[derive(Debug)]
struct Imported {
    config: toml::Value,
    left: String,
    rewind_password: String,
}

impl Imported {
    /// The value at a dotted path as JSON, or `null`.
    fn at(&self, path: &str) -> String {
        let value = path
            .split('.')
            .try_fold(&self.config, |table, key| table.get(key));
        serde_json::to_string(&value).expect("serializable")
    }
}

fn import(more: &str, host: &Host) -> Result<Imported, String> {
    let folder = tempfile::tempdir().expect("a folder");
    fs::write(folder.path().join("1.yml"), BASE).expect("written");
    fs::write(folder.path().join("2.yaml"), more).expect("written");
    let mut args = args(folder.path(), None);
    args.file = folder.path().to_owned();
    run_on(&args, host).map_err(|error| error.message)?;
    let read = |name: &str| fs::read_to_string(args.folder.join(name)).expect("written");
    Ok(Imported {
        config: toml::Value::Table(toml::from_str(&read("clusterd.toml")).expect("valid TOML")),
        left: read("not-carried-over.txt"),
        rewind_password: read("rewind-password"),
    })
}

/// `a_config_made_from_a_patroni_file_loads` passes this result through the daemon's validation.
#[test]
fn file_that_relies_on_patronis_defaults_is_imported() {
    let folder = tempfile::tempdir().expect("a folder");
    let mut args = args(folder.path(), None);
    args.file = sample("defaults.yml");
    run_on(&args, &host()).expect("the import succeeds");
    let config = fs::read_to_string(args.folder.join("clusterd.toml")).expect("written");
    golden("import_patroni_defaults.toml", &config);
}

#[test]
fn local_keys_are_read_as_patroni_reads_them() {
    const TLS: &str = "{restapi: {certfile: /c, keyfile_password: p}, ctl: {cacert: /ca}}";
    const HBA: &str = r#"postgresql: {pg_hba: ["host replication repl ::/0 md5",
        "host replication all \\", "::/0 md5\nhost replication repl all reject", "include x"]}"#;
    for (yaml, path, expected) in [
        (
            "restapi: {listen: 'db1:81'}",
            "listen.http",
            r#""0.0.0.0:81""#,
        ),
        (
            "restapi: {listen: '[::1]:81'}",
            "listen.http",
            r#""[::1]:81""#,
        ),
        (
            "restapi: {listen: 'localhost:81'}",
            "listen.http",
            r#""127.0.0.1:81""#,
        ),
        (
            "restapi: {connect_address: '0.0.0.0:81'}",
            "advertise.http",
            "null",
        ),
        (
            "restapi: {verify_client: required}",
            "security.client_auth",
            "null",
        ),
        (
            "restapi: {allowlist: [ops]}",
            "security.write_allowlist",
            r#"["127.0.0.1","::1"]"#,
        ),
        (
            "restapi: {allowlist_include_members: on}",
            "security.write_allowlist",
            r#"["10.0.0.1","10.0.0.2","10.0.0.9"]"#,
        ),
        (TLS, "security.tls_key", r#""/c""#),
        (
            TLS,
            "security.tls_key_password_file",
            r#""/etc/clusterd/tls-key-password""#,
        ),
        ("name: pg_2", "listen.grpc", r#""0.0.0.0:9009""#),
        (
            "postgresql: {listen: 'a, [::1]:1'}",
            "postgres.listen",
            r#"["a","::1"]"#,
        ),
        (
            "postgresql: {proxy_address: 'p:6432'}",
            "advertise.proxy",
            r#""p:6432""#,
        ),
        (
            "postgresql: {parameters: {max_connections: 900}}",
            "postgres.parameters",
            "null",
        ),
        (
            "postgresql: {recovery_conf: {restore_command: get}}",
            "postgres.parameters.restore_command",
            r#""get""#,
        ),
        (
            HBA,
            "postgres.hba",
            r#"["host replication all ::/0 md5","host replication repl all reject"]"#,
        ),
        ("tags: {nofailover: 1}", "tags.nofailover", "true"),
        (
            "tags: {nofailover: yes, failover_priority: 3}",
            "tags.failover_priority",
            "null",
        ),
    ] {
        let imported = import(yaml, &host()).expect(yaml);
        assert_eq!(imported.at(path), expected, "{yaml}");
    }
}

#[test]
fn dynamic_keys_are_read_as_patroni_reads_them() {
    let with = |dcs: &str| import(&format!("bootstrap: {{dcs: {{{dcs}}}}}"), &host()).expect(dcs);
    for (dcs, mode) in [
        ("synchronous_mode: yes", "sync"),
        ("synchronous_mode: 'Yes'", "sync"),
        ("synchronous_mode: quorum", "sync"),
        ("synchronous_mode: 1, synchronous_mode_strict: 1", "strict"),
        ("synchronous_mode: no, synchronous_mode_strict: on", "async"),
    ] {
        assert_eq!(
            with(dcs).at("settings.mode"),
            format!("\"{mode}\""),
            "{dcs}"
        );
    }
    let left = with("slots: {plain: null, cdc: {database: app, plugin: pgoutput}}").left;
    assert!(left.contains("slots.plain=physical"), "{left}");
    assert!(left.contains("slots.cdc=logical app pgoutput"), "{left}");
    let imported = with(
        "postgresql: {parameters: {wal_keep_segments: 1, wal_keep_size: 1GB, max_connections: 5}}",
    );
    assert_eq!(
        imported.at("settings.parameters"),
        r#"{"wal_keep_size":"1GB"}"#
    );
}

#[test]
fn shared_or_missing_roles_are_replaced_by_dedicated_ones() {
    for (roles, replication) in [
        ("{}", "repl"),
        ("{rewind: {username: repl, password: one}}", "repl"),
        ("{rewind: {username: postgres, password: root}}", "repl"),
        ("{replication: {username: postgres}}", "clusterd_replicator"),
    ] {
        let yaml = format!("postgresql: {{authentication: {roles}}}");
        let imported = import(&yaml, &host()).expect(roles);
        assert_eq!(
            imported.at("postgres.replication_user"),
            format!("\"{replication}\"")
        );
        assert_eq!(imported.at("postgres.rewind_user"), "\"clusterd_rewind\"");
        assert_eq!(imported.rewind_password, "one\n");
        assert!(imported.left.contains("creates the role clusterd_rewind"));
    }
}

#[test]
fn data_directory_chooses_among_several_installations() {
    let data = tempfile::tempdir().expect("a folder");
    let yaml = format!("postgresql: {{data_dir: '{}'}}", data.path().display());
    let mut host = host();
    host.installations.push("/usr/pgsql-16/bin".into());
    let error = import(&yaml, &host).expect_err("the version is unknown");
    assert!(error.contains("postgresql.bin_dir: missing"), "{error}");
    fs::write(data.path().join("PG_VERSION"), "16\n").expect("written");
    let imported = import(&yaml, &host).expect("one installation fits");
    assert_eq!(imported.at("postgres.bin_dir"), "\"/usr/pgsql-16/bin\"");
}

#[test]
fn variables_override_the_file_and_are_reported() {
    let mut host = host();
    for (name, value) in [
        ("PATRONI_NAME", "pg_2"),
        ("PATRONI_REPLICATION_PASSWORD", "from-variable"),
        ("PATRONI_RESTAPI_ALLOWLIST", "10.0.0.1"),
    ] {
        host.environment.insert(name.to_owned(), value.to_owned());
    }
    let imported = import("{}", &host).expect("the import succeeds");
    assert_eq!(imported.at("name"), "\"pg-2\"");
    assert_eq!(imported.rewind_password, "from-variable\n");
    assert!(
        host.environment
            .keys()
            .all(|name| imported.left.contains(name.as_str()))
    );
    assert!(!imported.left.contains("from-variable"));
}

#[test]
fn unknown_keys_are_reported_at_every_depth() {
    let yaml = "{x: 1, log: {x: 1}, watchdog: {x: 1}, ctl: {x: 1}, restapi: {x: 1},
        bootstrap: {x: 1, dcs: {x: 1, postgresql: {x: 1}, slots: {s: {x: 1}}}},
        postgresql: {x: 1, recovery_conf: {x: 1}, authentication: {x: 1, superuser: {x: 1}}}}";
    let left = import(yaml, &host()).expect("the import succeeds").left;
    let reported = left.matches(".x: ").count() + left.matches(" x: ").count();
    assert_eq!(reported, yaml.matches("x: 1").count(), "{left}");
}

#[test]
fn unreadable_values_are_errors() {
    for (yaml, key) in [
        (
            "bootstrap: {dcs: {synchronous_mode: maybe}}",
            "synchronous_mode",
        ),
        (
            "bootstrap: {dcs: {synchronous_node_count: two}}",
            "synchronous_node_count",
        ),
        (
            "bootstrap: {dcs: {maximum_lag_on_failover: -1}}",
            "maximum_lag_on_failover",
        ),
        ("bootstrap: {dcs: {slots: [a]}}", "slots"),
        ("tags: {nofailover: never}", "tags.nofailover"),
        ("restapi: {listen: ':8009'}", "restapi.listen"),
        ("postgresql: {pg_hba: [host all all]}", "pg_hba"),
        ("postgresql: {parameters: {work_mem: [1]}}", "work_mem"),
        (
            "postgresql: {authentication: {superuser: {password: 1e5}}}",
            "password",
        ),
    ] {
        let error = import(yaml, &host()).expect_err(yaml);
        assert!(error.contains(&format!("{key}: ")), "{yaml}: {error}");
    }
}
