//! Tests that valid files load, invalid files report every problem, and the sample file is
//! complete.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use super::*;

use super::validate;

const NO_ENVIRONMENT: Environment<'static> = &|_| None;

/// A temporary directory with stub binaries, secrets and a configuration file.
struct Fixture {
    dir: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Self {
        let fixture = Self {
            dir: tempfile::tempdir().expect("temporary directory"),
        };
        fs::create_dir(fixture.path("bin")).expect("created");
        for program in super::PROGRAMS {
            fs::write(fixture.path("bin").join(program), "").expect("written");
        }
        fixture.write_private("secret", "a-long-enough-secret\n");
        fixture.write_private("password", "pass word\n");
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn write_private(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).expect("written");
        fs::set_permissions(self.path(name), fs::Permissions::from_mode(0o600)).expect("chmod");
    }

    /// Returns a valid configuration, with `HERE` replaced by this directory.
    fn good(&self) -> String {
        GOOD.replace("HERE", &self.dir.path().display().to_string())
    }

    fn load(&self, text: &str, environment: Environment<'_>) -> Result<Config, Error> {
        self.write_private("clusterd.toml", text);
        Config::load(&self.path("clusterd.toml"), environment)
    }

    fn problems(&self, text: &str) -> Vec<String> {
        match self.load(text, NO_ENVIRONMENT) {
            Err(Error::Invalid { problems, .. }) => problems,
            other => panic!("expected problems, got {other:?}"),
        }
    }
}

const GOOD: &str = r#"
cluster = "main"
name = "n1"
state_dir = "HERE/state"

[security]
cluster_secret_file = "HERE/secret"

[postgres]
bin_dir = "HERE/bin"
data_dir = "HERE/data"
port = 6001
os_user = "nobody"
replication_password_file = "HERE/password"
rewind_password_file = "HERE/password"
parameters = { work_mem = "8MB", max_connections = 50, jit = false }

[[members]]
name = "n2"
peer = "127.0.0.2:8009"
[[members]]
name = "n1"
peer = "127.0.0.1:8009"
[[members]]
name = "w"
kind = "witness"
peer = "127.0.0.3:8009"
"#;

fn assert_has(problems: &[String], key: &str, fragment: &str) {
    assert!(
        problems
            .iter()
            .any(|p| p.starts_with(&format!("{key}: ")) && p.contains(fragment)),
        "no `{key}: …{fragment}…` in {problems:#?}"
    );
}

/// Removes `os_user` unless running as root, because only root may run PostgreSQL as another user.
fn as_this_user(text: String) -> String {
    if nix::unistd::Uid::effective().is_root() {
        text
    } else {
        text.replace("os_user = \"nobody\"\n", "")
    }
}

#[test]
fn prewarming_is_optional_and_its_limits_are_checked() {
    let fixture = Fixture::new();
    let with = |keys: &str| {
        as_this_user(fixture.good()).replace("[postgres]\n", &format!("[postgres]\n{keys}\n"))
    };
    let load = |keys: &str| {
        let config = fixture.load(&with(keys), NO_ENVIRONMENT).expect("loads");
        config.reconcile.prewarm
    };
    assert_eq!(load("prewarm_interval = \"10s\""), None);
    let defaults = PrewarmConfig {
        rate: 32 << 20,
        interval: std::time::Duration::from_secs(300),
    };
    assert_eq!(load("prewarm = true"), Some(defaults));
    let keys = "prewarm_rate_limit = \"1kB\"\nprewarm_interval = \"0s\"";
    let problems = fixture.problems(&with(keys));
    assert_has(&problems, "postgres.prewarm_rate_limit", "at least 64kB");
    assert_has(&problems, "postgres.prewarm_interval", "out of range");
}

#[test]
fn a_good_file_loads_with_its_defaults() {
    let fixture = Fixture::new();
    let config = fixture
        .load(&as_this_user(fixture.good()), NO_ENVIRONMENT)
        .expect("loads");
    assert_eq!(config.cluster.as_str(), "main");
    let names: Vec<&str> = config.members.iter().map(|m| m.name.as_str()).collect();
    assert_eq!(names, ["n1", "n2", "w"], "sorted by name");
    let own = config
        .members
        .iter()
        .find(|member| member.name == config.name);
    assert_eq!(
        own.expect("this member is listed").address,
        "127.0.0.1:8009"
    );
    assert_eq!(config.advertise.http, "127.0.0.1:8008");
    assert_eq!(config.advertise.postgres, "127.0.0.1:6001");
    assert_eq!(
        config.security.cluster_secret.expose(),
        "a-long-enough-secret"
    );
    assert_eq!(
        config.settings,
        Settings {
            auto_sync_standbys: true,
            ..Settings::default()
        }
    );
    let postgres = config.postgres.expect("a database");
    assert_eq!(postgres.replication.password.expose(), "pass word");
    assert_eq!(postgres.wal_segment_mb, 4);
    assert_eq!(postgres.parameters["jit"], "off");
    assert_eq!(postgres.parameters["max_connections"], "50");
    assert_eq!(
        config.guard.socket,
        fixture.path("state").join("guard.sock")
    );
}

#[test]
fn every_problem_is_reported_at_once() {
    let fixture = Fixture::new();
    let bad = fixture
        .good()
        .replace("cluster = \"main\"", "cluster = \"Main!\"")
        .replace(
            "port = 6001",
            "port = 8008\nclone_methods = [\"rsync\"]\nclone_compression = \"rar\"\ntablespace_map = { \"/a\" = \"b\" }\nwal_segment_size = \"5MB\"\nencoding = \"latin\"\nhba = [\"let all in\"]",
        )
        .replace("HERE/data", "data")
        .replace(
            &format!("data_dir = \"{}/data\"", fixture.dir.path().display()),
            "data_dir = \"data\"",
        )
        .replace("max_connections = 50", "primary_conninfo = \"host=x\"")
        .replace("127.0.0.2:8009", "127.0.0.2");
    let text = format!("preset = \"quick\"\n{bad}\n[log]\nlevel = \"a=b=c\"\nformat = \"xml\"\n");
    let problems = fixture.problems(&text);
    assert_has(&problems, "cluster", "not a valid cluster name");
    assert_has(&problems, "preset", "fast, lan or wan");
    assert_has(&problems, "postgres.port", "already used by listen.http");
    assert_has(&problems, "postgres.clone_methods", "repository");
    assert_has(&problems, "postgres.clone_compression", "rar");
    assert_has(&problems, "postgres.tablespace_map", "relative");
    assert_has(&problems, "postgres.encoding", "not a server encoding");
    assert_has(&problems, "postgres.wal_segment_size", "power of two");
    assert_has(&problems, "postgres.hba[0]", "pg_hba.conf");
    assert_has(&problems, "postgres.data_dir", "relative");
    assert_has(
        &problems,
        "postgres.parameters.primary_conninfo",
        "is managed by clusterd",
    );
    assert_has(&problems, "members[0].peer", "host:port");
    assert_has(&problems, "log.level", "debug");
    assert_has(&problems, "log.format", "json");
}

#[test]
fn initial_durability_settings_are_read_and_validated_together() {
    use cluster_core::base::durability::Mode;

    let fixture = Fixture::new();
    let with = |settings: &str, tags: &str| {
        let text = as_this_user(fixture.good());
        format!("{text}\n[tags]\n{tags}\n[settings]\n{settings}")
    };
    let good = with(
        "mode = \"strict\"\nk = 1\nk_min = 1\n[settings.zones]\nn1 = \"east\"\nn2 = \"west\"",
        "nosync = false\nsync_priority = 7",
    );
    let config = fixture.load(&good, NO_ENVIRONMENT).expect("loads");
    assert_eq!(config.settings.mode, Mode::Strict);
    assert_eq!((config.settings.k, config.settings.k_min), (1, 1));
    let zones: Vec<_> = config.settings.zones.iter().collect();
    assert_eq!(
        format!("{zones:?}"),
        r#"[(MemberName("n1"), "east"), (MemberName("n2"), "west")]"#
    );
    assert_eq!(config.tags.sync_priority(), 7);
    let dumped = fixture.load(&config.dump(), NO_ENVIRONMENT).expect("loads");
    assert_eq!(dumped.settings, config.settings);

    let bad = with(
        "mode = \"quorum\"\nk = 0\nk_min = 0\n[settings.zones]\nn9 = \"east\"\nn1 = 3\nn2 = \" \"",
        "nosync = true\nsync_priority = 7\nnofailover = true\nfailover_priority = 2",
    );
    let problems = fixture.problems(&bad);
    assert_has(&problems, "settings.mode", "sync, strict or async");
    assert_has(&problems, "settings.sync_standbys", "at least 1");
    assert_has(&problems, "settings.min_sync_standbys", "at least 1");
    assert_has(&problems, "settings.zones", "no member n9");
    assert_has(
        &problems,
        "settings.zones",
        "zone name of n2 must not be empty",
    );
    assert_has(&problems, "settings.zones.n1", "expected a string");
    assert_has(&problems, "tags.sync_priority", "contradicts nosync");
    assert_has(
        &problems,
        "tags.failover_priority",
        "contradicts nofailover",
    );
    let problems = fixture.problems(&with("backup_schedule = \"\"", ""));
    assert_has(&problems, "settings.backup_schedule", "empty");
    let too_strict = with("mode = \"strict\"\nk = 9\nk_min = 2", "");
    let problems = fixture.problems(&too_strict);
    assert_has(&problems, "settings.sync_standbys", "at most 8");
    assert_has(
        &problems,
        "settings.min_sync_standbys",
        "so every write would block (at most 1)",
    );
}

#[test]
fn an_unknown_key_is_refused_with_its_line() {
    let fixture = Fixture::new();
    let text = fixture.good().replace("state_dir", "state_dri");
    match fixture.load(&text, NO_ENVIRONMENT) {
        Err(Error::Syntax { message, .. }) => {
            assert!(
                message.contains("state_dri") && message.contains("line 4"),
                "{message}"
            );
        }
        other => panic!("expected a syntax error, got {other:?}"),
    }
}

#[test]
fn two_voters_are_refused_without_explicit_opt_in() {
    let fixture = Fixture::new();
    let text = as_this_user(fixture.good());
    let two = text
        .split("[[members]]\nname = \"w\"")
        .next()
        .expect("a first part");
    assert_has(&fixture.problems(two), "members", "two voters");
    let accept: Environment<'_> =
        &|name| (name == "CLUSTERD_ACCEPT_NO_FAILOVER").then(|| "1".to_owned());
    assert!(
        fixture
            .load(two, accept)
            .expect("accepted")
            .accept_no_failover
    );
}

#[test]
fn secret_is_stripped_of_bom_and_trailing_newline() {
    let fixture = Fixture::new();
    fixture.write_private("secret", "\u{feff}a-long-enough-secret\r\n");
    let config = fixture.load(&fixture.good(), NO_ENVIRONMENT).expect("good");
    let secret = config.security.cluster_secret;
    assert_eq!(secret.expose(), "a-long-enough-secret");
}

#[test]
fn a_malformed_secret_file_is_refused() {
    let fixture = Fixture::new();
    fs::write(fixture.path("secret"), b"a-long-enough-s\xe9cret").expect("written");
    let problems = fixture.problems(&fixture.good());
    assert_has(&problems, "security.cluster_secret_file", "invalid UTF-8");
}

#[test]
fn a_secret_file_open_to_all_is_refused() {
    let fixture = Fixture::new();
    fs::set_permissions(fixture.path("secret"), fs::Permissions::from_mode(0o644)).expect("chmod");
    let problems = fixture.problems(&fixture.good());
    assert_has(
        &problems,
        "security.cluster_secret_file",
        "accessible to all users, mode 0644",
    );
}

#[test]
fn environment_overrides_file_and_secrets_are_redacted() {
    let fixture = Fixture::new();
    let environment: Environment<'_> = &|name| match name {
        "CLUSTERD_REPLICATION_PASSWORD" => Some("from-the-environment".to_owned()),
        "CLUSTERD_ADMIN_TOKEN" => Some("token-of-sixteen-chars".to_owned()),
        _ => None,
    };
    let config = fixture
        .load(&as_this_user(fixture.good()), environment)
        .expect("loads");
    let postgres = config.postgres.as_ref().expect("a database");
    assert_eq!(
        postgres.replication.password.expose(),
        "from-the-environment"
    );
    let shown = format!("{config:?}\n{}", config.dump());
    for secret in [
        "from-the-environment",
        "token-of",
        "a-long-enough",
        "pass word",
    ] {
        assert!(!shown.contains(secret), "{secret} is shown");
    }
    assert!(
        config.dump().contains("admin_token = \"***\""),
        "{}",
        config.dump()
    );
}

#[test]
fn config_dump_is_a_valid_config_file() {
    let fixture = Fixture::new();
    let config = fixture
        .load(&as_this_user(fixture.good()), NO_ENVIRONMENT)
        .expect("loads");
    let again = fixture
        .load(&config.dump(), NO_ENVIRONMENT)
        .expect("loads again");
    assert_eq!(again.dump(), config.dump());
}

#[test]
fn a_witness_has_no_postgresql() {
    let fixture = Fixture::new();
    let text = fixture.good().replace(
        "name = \"n1\"\nstate",
        "name = \"w\"\nkind = \"witness\"\nstate",
    );
    assert_has(
        &fixture.problems(&text),
        "postgres",
        "a witness has no PostgreSQL",
    );
    let before = text.split("[postgres]").next().expect("a first part");
    let after = text.split_once("[[members]]").expect("a list").1;
    let config = fixture
        .load(&format!("{before}[[members]]{after}"), NO_ENVIRONMENT)
        .expect("loads");
    assert!(config.postgres.is_none() && config.advertise.postgres.is_empty());
}

/// Returns the keys that serde accepts for one table.
fn keys_of<'de, T: serde::Deserialize<'de>>() -> BTreeSet<String> {
    use serde::de::{Deserializer, Error as _, Visitor, value::Error};

    struct Probe<'a>(&'a mut BTreeSet<String>);

    impl<'de> Deserializer<'de> for Probe<'_> {
        type Error = Error;

        fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
            Err(Error::custom("not a table"))
        }

        fn deserialize_struct<V: Visitor<'de>>(
            self,
            _: &'static str,
            fields: &'static [&'static str],
            _: V,
        ) -> Result<V::Value, Error> {
            self.0.extend(fields.iter().map(|&field| field.to_owned()));
            Err(Error::custom("only the fields were wanted"))
        }

        serde::forward_to_deserialize_any! {
            bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
            unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
        }
    }

    let mut keys = BTreeSet::new();
    assert!(
        T::deserialize(Probe(&mut keys)).is_err(),
        "the probe always stops"
    );
    assert!(!keys.is_empty());
    keys
}

#[test]
fn the_sample_documents_every_key_and_no_other() {
    use super::file::*;

    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../config/clusterd.toml");
    let sample = fs::read_to_string(path).expect("the sample");
    let uncommented: Vec<&str> = sample
        .lines()
        .map(|line| match line.strip_prefix('#') {
            Some(key) if key.starts_with(|c: char| c.is_ascii_lowercase() || c == '[') => key,
            _ => line,
        })
        .collect();
    let text = uncommented.join("\n");
    toml::from_str::<ConfigFile>(&text)
        .expect("every line of the sample, uncommented, is accepted");
    let sample: toml::Table = text.parse().expect("TOML");
    let expect = |name: &str, table: &toml::Table, keys: BTreeSet<String>| {
        // The sample may use either name of a key that has an alias.
        let released = |key: &String| match cluster_core::features::settings::table::find(key) {
            Some(setting) => setting.key.to_owned(),
            None if key == "min_severity" => "least".to_owned(),
            None => key.clone(),
        };
        let keys: BTreeSet<String> = keys.iter().map(released).collect();
        let shown: BTreeSet<String> = table.keys().map(released).collect();
        assert_eq!(
            shown, keys,
            "keys of [{name}] in config/clusterd.toml and in file.rs"
        );
    };
    expect("", &sample, keys_of::<ConfigFile>());
    for (name, keys) in [
        ("listen", keys_of::<ListenTable>()),
        ("advertise", keys_of::<AdvertiseTable>()),
        ("security", keys_of::<SecurityTable>()),
        ("postgres", keys_of::<PostgresTable>()),
        ("bootstrap", keys_of::<BootstrapTable>()),
        ("guard", keys_of::<GuardTable>()),
        ("backup", keys_of::<BackupTable>()),
        (
            "callbacks",
            Kind::ALL.map(|kind| kind.as_str().to_owned()).into(),
        ),
        ("pgbouncer", keys_of::<PgbouncerTable>()),
        ("tags", keys_of::<TagsTable>()),
        ("log", keys_of::<LogTable>()),
        (
            "settings",
            validate::settings::defaults().into_keys().collect(),
        ),
    ] {
        expect(name, sample[name].as_table().expect("a table"), keys);
    }
    for (name, callback) in sample["callbacks"].as_table().expect("a table") {
        let callback = callback.as_table().expect("a table");
        expect(name, callback, keys_of::<CallbackTable>());
    }
    let restore = sample["bootstrap"]["restore"].as_table().expect("a table");
    expect(
        "bootstrap.restore",
        restore,
        keys_of::<BootstrapRestoreTable>(),
    );
    let copy = sample["backup"]["copies"][0].as_table().expect("a table");
    expect("backup.copies", copy, keys_of::<MirrorTable>());
    let webhook = sample["webhooks"][0].as_table().expect("a table");
    expect("webhooks", webhook, keys_of::<WebhookTable>());
    let member = sample["members"][0].as_table().expect("a table");
    expect("members", member, keys_of::<MemberTable>());
}

#[test]
fn the_minimal_sample_and_the_installation_example_are_valid() {
    let minimal = include_str!("../../../config/clusterd.minimal.toml");
    let guide = include_str!("../../../docs/guides/manual-install.md");
    let (_, block) = guide.split_once("```toml\n").expect("a TOML block");
    let (example, _) = block.split_once("```").expect("the end of the block");
    let fixture = Fixture::new();
    for name in [
        "cluster-secret",
        "admin-token",
        "replication-password",
        "rewind-password",
    ] {
        fixture.write_private(name, &format!("a-long-enough-{name}\n"));
    }
    for (name, text) in [("minimal sample", minimal), ("manual-install.md", example)] {
        let text = format!("state_dir = \"HERE/state\"\n{text}")
            .replace("/etc/clusterd", "HERE")
            .replace("/usr/lib/postgresql/15/bin", "HERE/bin")
            .replace("/var/lib/postgresql/15/main", "HERE/data")
            .replace("\n[postgres]\n", "\n[postgres]\nos_user = \"nobody\"\n")
            .replace("HERE", &fixture.dir.path().display().to_string());
        if let Err(error) = fixture.load(&as_this_user(text), NO_ENVIRONMENT) {
            panic!("{name}: {error:?}");
        }
    }
}

/// The commented-out values in the sample match the real defaults.
#[test]
fn the_sample_shows_the_true_defaults() {
    let mut defaults = super::file::ConfigFile {
        postgres: Some(super::file::PostgresTable::default()),
        settings: validate::settings::defaults(),
        ..super::file::ConfigFile::default()
    };
    super::validate::members::default_listeners(&mut defaults);
    let defaults = toml::Table::try_from(defaults).expect("serialises");
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../config/clusterd.toml");
    let mut table = String::new();
    let mut checked = 0;
    for line in fs::read_to_string(path).expect("the sample").lines() {
        if let Some(name) = line.strip_prefix('[') {
            name.trim_matches(['[', ']']).clone_into(&mut table);
        }
        let Some(line) = line.strip_prefix('#').filter(|l| !l.starts_with(' ')) else {
            continue;
        };
        let Ok(entry) = line.parse::<toml::Table>() else {
            continue;
        };
        let section = if table.is_empty() {
            Some(&defaults)
        } else {
            defaults.get(&table).and_then(|t| t.as_table())
        };
        for (key, value) in entry {
            if let Some(default) = section.and_then(|section| section.get(&key)) {
                assert_eq!(*default, value, "default of [{table}] {key}");
                checked += 1;
            }
        }
    }
    assert!(checked > 25, "only {checked} defaults were compared");
}

#[test]
fn all_repository_errors_are_reported_at_once() {
    let fixture = Fixture::new();
    let key = "age1lggyhqrw2nlhcxprm67z43rta597azn8gknawjehu9d9dl0jq3yqqvfafg";
    fixture.write_private(
        "store",
        "aws_endpiont = \"http://127.0.0.1:1\"\ncolour = \"hush\"\n",
    );
    let store = fixture.path("store").display().to_string();
    let table = format!(
        "[backup]\nrepository = \"s3://bucket/prefix\"\ncredentials = \"{store}\"\n\
         recipients = [\"{key}\", \"age1short\", \"AGE-SECRET-KEY-1HUSH\"]\nmax_rate = \"fast\"\njobs = 0\n\
         binary = \"/nowhere/clusterd-backup\"\nidentity = \"/nowhere/key\"\nstream_interval = \"1ms\"\n\
         piece_size = \"1kB\"\n"
    );
    let good = format!("{}\n", fixture.good());
    let problems = fixture.problems(&(good.clone() + &table));
    assert_eq!(problems.len(), 10, "{problems:#?}");
    assert_has(&problems, "backup.jobs", "1 to 256");
    assert_has(&problems, "backup.piece_size", "at least 1MB");
    assert_has(&problems, "backup.stream_interval", "50ms");
    assert_has(&problems, "backup.identity", "/nowhere/key");
    assert_has(&problems, "backup.credentials", "aws_endpiont");
    assert_has(&problems, "backup.credentials", "colour");
    assert_has(&problems, "backup.recipients", "age1short");
    assert_has(&problems, "backup.recipients", "private key");
    assert_has(&problems, "backup.max_rate", "fast");
    assert_has(&problems, "backup.jobs", "out of range");
    assert_has(&problems, "backup.binary", "/nowhere");
    assert!(!problems.join("").to_lowercase().contains("hush"));

    let open = fs::Permissions::from_mode(0o640);
    fs::set_permissions(fixture.path("store"), open).expect("chmod");
    assert_has(
        &fixture.problems(&(good.clone() + &table)),
        "backup.credentials",
        "chmod 0600",
    );

    let with = |repository: &str| format!("{good}[backup]\nrepository = \"{repository}\"\n");
    for (repository, fragment) in [
        ("https://host/path", "read-only"),
        ("ftp://host/path", "unsupported kind of store"),
        ("relative", "relative"),
        ("pgbackrest:", "invalid stanza name"),
    ] {
        assert_has(
            &fixture.problems(&with(repository)),
            "backup.repository",
            fragment,
        );
    }

    fixture.write_private(
        "store",
        "aws_access_key_id = \"x\"\naws_secret_access_key = \"hush\"\n",
    );
    let table = format!(
        "[backup]\nrepository = \"s3://bucket/prefix\"\ncredentials = \"{store}\"\n\
         recipients = [\"{key}\"]\nmax_rate = \"50MB\"\n\
         read_credentials = \"{store}\"\nprune_credentials = \"{store}\"\nidentity = \"{store}\"\n"
    );
    let config = fixture
        .load(&(good + &table), NO_ENVIRONMENT)
        .expect("valid configuration");
    let backup = config.backup.as_ref().expect("one");
    assert_eq!(backup.options.recipients[0].as_str(), key);
    assert_eq!(backup.options.max_rate, Some(50 << 20));
    assert_eq!(backup.audit_interval, Duration::from_secs(600));
    config.store_secrets();
    for file in [
        &backup.read.credentials,
        &backup.prune_credentials,
        &backup.read.identity,
    ] {
        // Root's file is copied for PostgreSQL's user.
        let file = file.as_ref().expect("a path");
        assert_eq!(
            file.starts_with(&config.state_dir),
            nix::unistd::Uid::effective().is_root()
        );
        assert!(fs::read_to_string(file).expect("read").contains("hush"));
    }
    assert!(!format!("{config:?} {}", config.dump()).contains("hush"));
}

#[test]
fn remote_cluster_archive_is_validated() {
    let fixture = Fixture::new();
    let with = |own: &str, other: &str| {
        let good = fixture.good();
        format!("{good}\n[backup]\nrepository = \"{own}\"\n[standby_cluster]\n{other}\n")
    };
    let same = "repository = \"/srv/a/\"\nidentity = \"/nowhere/key\"";
    let problems = fixture.problems(&with("/srv/a", same));

    assert_has(&problems, "standby_cluster.identity", "/nowhere/key");
    let text = with("/srv/b", "repository = \"/srv/a\"");
    let config = fixture
        .load(&text, NO_ENVIRONMENT)
        .expect("valid configuration");
    let followed = config.upstream_repository.expect("one");
    assert_eq!(followed.repository, "/srv/a");
}

#[test]
fn the_ca_of_the_source_needs_no_repository() {
    let fixture = Fixture::new();
    let directory = tempfile::tempdir().expect("a directory");
    let path = directory.path().join("source.crt");
    let text = format!("{}\n[standby_cluster]\nssl_ca = {path:?}\n", fixture.good());
    let key = "standby_cluster.ssl_ca";
    assert_has(&fixture.problems(&text), key, "could not read");
    std::fs::write(&path, "text").expect("written");
    assert_has(&fixture.problems(&text), key, "no PEM certificate");
    for (name, checks_names) in [("Matriarch CA 4000abcd", false), ("Example CA", true)] {
        let mut parameters = rcgen::CertificateParams::default();
        let subject = &mut parameters.distinguished_name;
        subject.push(rcgen::DnType::CommonName, name);
        let ca = parameters.self_signed(&rcgen::KeyPair::generate().expect("a key"));
        std::fs::write(&path, ca.expect("a certificate").pem()).expect("written");
        let config = fixture.load(&text, NO_ENVIRONMENT).expect("valid");
        assert!(config.upstream_repository.is_none());
        let authority = config.postgres.and_then(|it| it.source_authority());
        let authority = authority.map(|it| (it.file, it.checks_names));
        assert_eq!(authority, Some((path.clone(), checks_names)));
    }
}

/// The output of `clusterctl import-patroni` is a valid configuration.
#[test]
fn a_config_made_from_a_patroni_file_loads() {
    for (generated, rules) in [
        (
            include_str!("../../../ctl/tests/golden/import_patroni.toml"),
            2,
        ),
        (
            include_str!("../../../ctl/tests/golden/import_patroni_dynamic.toml"),
            2,
        ),
        (
            include_str!("../../../ctl/tests/golden/import_patroni_defaults.toml"),
            0,
        ),
    ] {
        let fixture = Fixture::new();
        for secret in ["replication", "rewind", "superuser"] {
            fixture.write_private(&format!("{secret}-password"), "a-long-enough-secret\n");
        }
        fixture.write_private("cluster-secret", "a-long-enough-secret\n");
        fixture.write_private("admin-token", "another-long-enough-secret\n");
        let here = fixture.dir.path().display().to_string();
        let text = generated
            .replace("/etc/clusterd", &here)
            .replace("/usr/lib/postgresql/15/bin", &format!("{here}/bin"))
            .replace("[postgres]\n", "[postgres]\nos_user = \"nobody\"\n");
        let text = format!("state_dir = \"{here}/state\"\n{text}");
        let config = fixture
            .load(&as_this_user(text), NO_ENVIRONMENT)
            .expect("valid configuration");
        assert_eq!(config.name.as_str(), "pg-1");
        let postgres = config.postgres.as_ref().expect("one");
        assert_eq!((postgres.port, postgres.hba_lines.len()), (5433, rules));
        assert_eq!(
            postgres.parameters["shared_preload_libraries"],
            "pg_stat_statements"
        );
    }
}

#[test]
fn all_webhook_errors_are_reported_at_once() {
    let fixture = Fixture::new();
    let file = fixture.good();
    let problems = fixture.problems(&format!(
        "{file}\n[[webhooks]]\nformat = \"smoke\"\nurl = \"ftp://a\"\nleast = \"all\"\n\
         [[webhooks]]\nname = \"b\"\nformat = \"pagerduty\"\n\
         [[webhooks]]\nname = \"b\"\n"
    ));
    assert_has(&problems, "webhooks[0].name", "missing");
    assert_has(&problems, "webhooks[0].format", "expected json");
    assert_has(&problems, "webhooks[0].url", "not a valid URL");
    assert_has(&problems, "webhooks[0].least", "expected info");
    assert_has(&problems, "webhooks[1].key", "CLUSTERD_WEBHOOK_1_KEY");
    assert_has(&problems, "webhooks[2].name", "another webhook");
    assert_has(&problems, "webhooks[2].url", "not a valid URL");

    let text = format!(
        "{file}\n[[webhooks]]\nname = \"on-call\"\nformat = \"opsgenie\"\nkey = \"unsaid\"\n"
    );
    let config = fixture
        .load(&text, NO_ENVIRONMENT)
        .expect("valid configuration");
    assert!(config.secrets().contains(&"unsaid".to_owned()));
    assert!(!config.dump().contains("unsaid"), "{}", config.dump());
    assert_eq!(config.webhooks[0].url, "https://api.opsgenie.com/v2/alerts");
    let config = fixture
        .load(&text.replace("opsgenie", "jsm"), NO_ENVIRONMENT)
        .expect("valid configuration");
    assert!(
        config.webhooks[0]
            .url
            .ends_with("/jsm/ops/integration/v2/alerts")
    );
}

#[test]
fn all_pgbouncer_errors_are_reported_at_once() {
    let fixture = Fixture::new();
    let file = fixture.good();
    let problems = fixture.problems(&format!(
        "{file}\n[pgbouncer]\naddresses = [\"db\", \"a:6432\", \"a:6432\"]\nuser = \"\"\n\
         password = \"\"\npause_limit = \"11s\"\n"
    ));
    assert_has(&problems, "pgbouncer.addresses[0]", "db");
    assert_has(&problems, "pgbouncer.addresses[2]", "listed twice");
    assert_has(&problems, "pgbouncer.user", "admin_users");
    assert_has(&problems, "pgbouncer.password", "empty");
    assert_has(&problems, "pgbouncer.pause_limit", "10s");
    let none = fixture.problems(&format!("{file}\n[pgbouncer]\n"));
    assert_has(&none, "pgbouncer.addresses", "missing");
    for (lines, key, fragment) in [
        ("local = \"a:1\"", "pgbouncer.include_file", "missing"),
        ("include_file = \"/x\"", "pgbouncer.local", "missing"),
        (
            "local = \"a:1\"\ninclude_file = \"/nowhere/x\"",
            "pgbouncer.include_file",
            "an existing directory",
        ),
    ] {
        let problems = fixture.problems(&format!("{file}\n[pgbouncer]\n{lines}\n"));
        assert_has(&problems, key, fragment);
    }

    let text = format!("{file}\n[pgbouncer]\naddresses = [\"a:6432\"]\npassword = \"known\"\n");
    let config = fixture
        .load(&text, NO_ENVIRONMENT)
        .expect("valid configuration");
    assert!(config.secrets().contains(&"known".to_owned()));
    assert!(!config.dump().contains("known"), "{}", config.dump());
    let pgbouncer = config.pgbouncer.expect("PgBouncer is configured");
    assert_eq!(
        (pgbouncer.user.as_str(), pgbouncer.pause_limit.as_secs()),
        ("pgbouncer", 3)
    );
}

#[test]
fn all_bootstrap_errors_are_reported_at_once() {
    let fixture = Fixture::new();
    let program = fixture.path("first").display().to_string();
    fs::write(&program, "#!/bin/sh\n").expect("written");
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).expect("set");
    let file = as_this_user(fixture.good());
    let problems = fixture.problems(&format!(
        "{file}\n[bootstrap]\ninitdb_options = [\"--icu-locale=de\", \"--auth=trust\", \"--no-sync\"]\n\
         command = [\"{program}\"]\npost_sql = [\"first.sql\", \"/nowhere/first.sql\"]\n\
         post_command = [\"/nowhere/first\"]\ntime_limit = \"0\"\n"
    ));
    assert_eq!(problems.len(), 7, "{problems:#?}");
    assert_has(&problems, "bootstrap.initdb_options", "--auth=trust");
    assert_has(&problems, "bootstrap.initdb_options", "--no-sync");
    assert_has(&problems, "bootstrap.initdb_options", "instead of initdb");
    assert_has(&problems, "bootstrap.post_sql", "relative");
    assert_has(&problems, "bootstrap.post_sql", "/nowhere/first.sql");
    assert_has(&problems, "bootstrap.post_command", "/nowhere/first");
    assert_has(&problems, "bootstrap.time_limit", "168h");

    let text = format!("{file}\n[bootstrap]\ncommand = [\"{program}\", \"--from\", \"x\"]\n");
    let bootstrap = fixture
        .load(&text, NO_ENVIRONMENT)
        .expect("good")
        .postgres
        .expect("a database")
        .bootstrap;
    assert_eq!(bootstrap.command, [&program, "--from", "x"]);
    assert_eq!(bootstrap.time_limit.as_secs(), 3600);
}

#[test]
fn bootstrap_may_use_another_clusters_backup() {
    let fixture = Fixture::new();
    let file = as_this_user(fixture.good());
    let problems = fixture.problems(&format!(
        "{file}\n[bootstrap]\ninitdb_options = [\"--icu-locale=de\"]\n[bootstrap.restore]\n\
         repository = \"old\"\nidentity = \"/nowhere/key\"\nto = \"yesterday\"\nlsn = \"five\"\n"
    ));
    assert_eq!(problems.len(), 6, "{problems:#?}");
    assert_has(&problems, "bootstrap.initdb_options", "bootstrap.restore");
    assert_has(&problems, "bootstrap.restore.repository", "old");
    assert_has(&problems, "bootstrap.restore.identity", "/nowhere/key");
    assert_has(&problems, "bootstrap.restore.to", "time zone");
    assert_has(&problems, "bootstrap.restore.lsn", "five");
    assert_has(&problems, "bootstrap.restore", "more than one");

    let used = Fixture::new();
    let text = as_this_user(used.good());
    let data = used
        .load(&text, NO_ENVIRONMENT)
        .expect("good")
        .postgres
        .expect("a database")
        .data_dir;
    std::fs::create_dir_all(&data).expect("created");
    std::fs::write(
        data.join(cluster_backup::local::layout::MANUAL_START_CONF),
        "",
    )
    .expect("written");
    let table = "[bootstrap.restore]\nrepository = \"/srv/old\"\nidentity = \"/nowhere/key\"\n";
    used.load(&format!("{text}\n{table}"), NO_ENVIRONMENT)
        .expect("a finished restore needs no key");

    let table = "[bootstrap.restore]\nrepository = \"/srv/old\"\nto = \"2026-11-21 10:00:00+00\"\n";
    let config = fixture.load(&format!("{file}\n{table}"), NO_ENVIRONMENT);
    let command = config
        .expect("good")
        .postgres
        .expect("a database")
        .bootstrap
        .restore;
    let (program, arguments) = command.split_first().expect("a program");
    assert!(program.ends_with("/clusterd-backup"), "{program}");
    let moment = "2026-11-21 10:00:00+00";
    let wanted = [
        "rebuild",
        "--unattended",
        "--new-cluster=copy",
        "--repository",
        "/srv/old",
        "--to",
        moment,
    ];
    assert_eq!(arguments, wanted);
}

#[test]
fn drop_ins_are_merged_after_the_config_file() {
    let fixture = Fixture::new();
    let good = as_this_user(fixture.good());
    let (file, directory) = (
        fixture.path("clusterd.toml"),
        fixture.path("clusterd.toml.d"),
    );
    let config = fixture.load(&good, NO_ENVIRONMENT).expect("loads");
    assert!(config.sources(&file).contains(&directory));
    fs::create_dir(&directory).expect("created");
    fixture.load(&good, NO_ENVIRONMENT).expect("no drop-ins");

    let table = |name: &str, size: &str| {
        format!(
            "\u{feff}[postgres]\r\nhba = [\"host {name} all 10.0.0.0/8 scram-sha-256\"]\r\n\
             [postgres.parameters]\r\nwork_mem = \"{size}\"\r\n"
        )
    };
    fixture.write_private("clusterd.toml.d/20-b.toml", &table("second", "9MB"));
    fixture.write_private("clusterd.toml.d/10-a.toml", &table("first", "8MB"));
    fixture.write_private("clusterd.toml.d/.#10-a.toml", "no TOML at all");
    fixture.write_private("clusterd.toml.d/10-a.toml.bak", "no TOML at all");
    let config = fixture.load(&good, NO_ENVIRONMENT).expect("loads");
    let postgres = config.postgres.as_ref().expect("a database");
    assert_eq!(postgres.parameters["work_mem"], "9MB");
    assert_eq!(postgres.parameters["max_connections"], "50");
    assert_eq!(
        postgres.hba_lines,
        ["host second all 10.0.0.0/8 scram-sha-256"]
    );
    assert!(config.sources(&file).contains(&directory.join("10-a.toml")));

    for (text, expected) in [
        ("colour = \"red\"\n", "30-wrong.toml"),
        ("preset = \"slow\"\n", "30-wrong.toml, line 1:"),
        (
            "[settings]\r\n\r\nseal_timeout = \"x\"",
            "30-wrong.toml, line 3]",
        ),
        (
            "\n[[members]]\nname = \"n1\"\npeer = \"\"",
            "30-wrong.toml, line 4]",
        ),
        (
            "[postgres.parameters]\na.b = 1\n\"a.b\" = 2",
            "a.b: given twice",
        ),
    ] {
        fixture.write_private("clusterd.toml.d/30-wrong.toml", text);
        let error = fixture.load(&good, NO_ENVIRONMENT).expect_err("refused");
        assert!(error.to_string().contains(expected), "{error}");
    }
    fs::remove_dir_all(&directory).expect("removed");
    std::os::unix::fs::symlink("not-mounted", &directory).expect("linked");
    let error = fixture.load(&good, NO_ENVIRONMENT).expect_err("refused");
    assert!(matches!(error, Error::Read { .. }), "{error}");
}

#[test]
fn a_dotted_parameter_needs_no_quotes() {
    let fixture = Fixture::new();
    let good = as_this_user(fixture.good()).replace("jit = false", "a.b.c = 1, \"a.d\" = 2");
    let value = |name: &str| {
        let config = fixture.load(&good, NO_ENVIRONMENT).expect("loads");
        config.postgres.expect("a database").parameters[name].clone()
    };
    assert_eq!(value("a.b.c"), "1");
    fs::create_dir(fixture.path("clusterd.toml.d")).expect("created");
    fixture.write_private("clusterd.toml.d/a.toml", "[postgres.parameters]\na.d = 3");
    assert_eq!(value("a.d"), "3");
}

#[test]
fn config_directory_is_merged_in_file_name_order() {
    let fixture = Fixture::new();
    let directory = fixture.path("conf");
    fs::create_dir(&directory).expect("created");
    let good = as_this_user(fixture.good());
    fixture.write_private("conf/10-all.toml", &good);
    fixture.write_private(
        "conf/20-this.toml",
        "[postgres.parameters]\nwork_mem = \"9MB\"\n[log.fields]\nsite = \"east\"\n",
    );
    fixture.write_private("conf/notes.txt", "no TOML at all");
    let config = Config::load(&directory, NO_ENVIRONMENT).expect("loads");
    let parameters = &config.postgres.as_ref().expect("a database").parameters;
    assert_eq!(parameters["work_mem"], "9MB", "the later file overrides");
    assert_eq!(
        parameters["max_connections"], "50",
        "the earlier value is kept"
    );
    assert_eq!(config.log.fields["site"], "east");
    let sources = config.sources(&directory);
    for name in [
        "conf/10-all.toml",
        "conf/20-this.toml",
        "secret",
        "password",
    ] {
        assert!(
            sources.contains(&fixture.path(name)),
            "{name} in {sources:?}"
        );
    }

    fixture.write_private("conf/30-wrong.toml", "colour = \"red\"\n");
    let error = Config::load(&directory, NO_ENVIRONMENT).expect_err("refused");
    let text = error.to_string();
    assert!(
        text.contains("30-wrong.toml") && text.contains("colour"),
        "{text}"
    );
}

#[test]
fn certificates_are_read_at_config_load() {
    let fixture = Fixture::new();
    for name in ["one", "other"] {
        let generated = rcgen::generate_simple_self_signed(vec!["db1".to_owned()]).expect("made");
        fixture.write_private(&format!("{name}.crt"), &generated.cert.pem());
        fixture.write_private(
            &format!("{name}.key"),
            &generated.signing_key.serialize_pem(),
        );
    }
    let here = fixture.dir.path().display();
    let with = |key: &str| {
        let lines = format!(
            "[security]\ntls_cert = \"{here}/one.crt\"\ntls_key = \"{here}/{key}\"\ntls_ca = \"{here}/one.crt\"\n"
        );
        as_this_user(fixture.good()).replacen("[security]\n", &lines, 1)
    };
    let config = fixture
        .load(&with("one.key"), NO_ENVIRONMENT)
        .expect("loads");
    assert!(config.security.tls.is_some());
    assert_has(
        &fixture.problems(&with("other.key")),
        "security.tls_key",
        "",
    );
    assert_has(&fixture.problems(&with("secret")), "security.tls_key", "");
    let missing = fixture.problems(&with("nowhere"));
    assert_eq!(missing.len(), 1, "{missing:#?}");

    // A key encrypted by openssl.
    let encrypted = fixture.dir.path().join("encrypted.key");
    let mut openssl = std::process::Command::new("openssl");
    openssl.args([
        "pkcs8",
        "-topk8",
        "-v2",
        "aes-256-cbc",
        "-passout",
        "pass:sesame",
        "-in",
    ]);
    openssl.arg(fixture.dir.path().join("one.key")).arg("-out");
    assert!(openssl.arg(&encrypted).status().expect("runs").success());
    fixture.write_private(
        "encrypted.key",
        &std::fs::read_to_string(&encrypted).expect("made"),
    );
    assert_has(
        &fixture.problems(&with("encrypted.key")),
        "security.tls_key",
        "is encrypted",
    );
    let opened_with = |password: &str| {
        fixture.write_private("password", password);
        let line = format!("[security]\ntls_key_password_file = \"{here}/password\"\n");
        with("encrypted.key").replacen("[security]\n", &line, 1)
    };
    let config = fixture.load(&opened_with("sesame"), NO_ENVIRONMENT);
    assert!(config.expect("loads").security.tls.is_some());
    let wrong = fixture.problems(&opened_with("barley"));
    assert_has(&wrong, "security.tls_key", "could not be decrypted");
}

#[test]
fn write_access_log_and_header_settings_are_validated() {
    let fixture = Fixture::new();
    let file = as_this_user(fixture.good());
    let security = "cluster_secret_file";
    let more = "http_client_auth = \"some\"\nwrite_allowlist = [\"10.0.0.0/8\", \"db1\"]\ncluster_secret_file";
    let text = file.replacen(security, more, 1);
    let problems = fixture.problems(&format!(
        "{text}\n[log]\ndirectory = \"log\"\nkeep = 0\n[log.fields]\nmember = \"x\"\nlist = [1]\n\
         [listen.headers]\n\"a b\" = \"x\"\n"
    ));
    assert_eq!(problems.len(), 7, "{problems:#?}");
    assert_has(&problems, "security.http_client_auth", "some");
    assert_has(&problems, "security.write_allowlist", "db1");
    assert_has(&problems, "log.directory", "log");
    assert_has(&problems, "log.keep", "newest");
    assert_has(&problems, "log.fields.member", "already");
    assert_has(&problems, "log.fields.list", "single");
    assert_has(&problems, "listen.headers.a b", "a b");
}

#[test]
fn all_callback_errors_are_reported_at_once() {
    let fixture = Fixture::new();
    let program = |name: &str, mode: u32| {
        let path = fixture.path(name);
        fs::write(&path, "#!/bin/sh\n").expect("written");
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).expect("set");
        path.display().to_string()
    };
    let (good, plain, open) = (
        program("good", 0o755),
        program("plain", 0o644),
        program("open", 0o757),
    );
    let file = fixture.good();
    let problems = fixture.problems(&format!(
        "{file}\n[callbacks.on_start]\ncommand = [\"{plain}\"]\n\
         [callbacks.on_stop]\ncommand = [\"{open}\"]\n\
         [callbacks.on_restart]\ncommand = [\"told\"]\n\
         [callbacks.on_role_change]\n\
         [callbacks.on_reload]\ncommand = [\"/nowhere/told\"]\ntime_limit = \"soon\"\n\
         [callbacks.before_stop]\ncommand = [\"{good}\"]\ntime_limit = \"21s\"\n"
    ));
    assert_has(&problems, "callbacks.on_start.command", "not an executable");
    assert_has(&problems, "callbacks.on_stop.command", "all users");
    assert_has(&problems, "callbacks.on_restart.command", "relative");
    assert_has(&problems, "callbacks.on_role_change.command", "empty");
    assert_has(&problems, "callbacks.on_reload.command", "/nowhere/told");
    assert_has(&problems, "callbacks.on_reload.time_limit", "soon");
    assert_has(&problems, "callbacks.before_stop.time_limit", "20s");

    let text = format!(
        "{file}\n[callbacks.post_activate]\ncommand = [\"{good}\", \"first\"]\n\
         [callbacks.before_stop]\ncommand = [\"{good}\"]\n"
    );
    let config = fixture
        .load(&text, NO_ENVIRONMENT)
        .expect("valid configuration");
    let limits =
        [Kind::PostActivate, Kind::BeforeStop].map(|kind| config.callbacks[&kind].time_limit);
    assert_eq!(limits.map(|limit| limit.as_secs()), [60, 10]);
    assert_eq!(
        config.callbacks[&Kind::PostActivate].command,
        [&good, "first"]
    );

    let unknown = format!("{file}\n[callbacks.on_whim]\ncommand = [\"{good}\"]\n");
    let error = fixture
        .load(&unknown, NO_ENVIRONMENT)
        .expect_err("no such callback");
    assert!(error.to_string().contains("on_whim"), "{error}");
}

#[test]
fn pgbackrest_repository_loads_and_rejects_unsupported_options() {
    let fixture = Fixture::new();
    fixture.write_private("pgbackrest.conf", "[global]\n");
    let own = fixture.path("pgbackrest.conf").display().to_string();
    let table = format!(
        "{}\n[backup]\nrepository = \"pgbackrest:main\"\ncredentials = \"{own}\"\n",
        fixture.good()
    );
    fixture
        .load(&table, NO_ENVIRONMENT)
        .expect("valid configuration");
    let problems =
        fixture.problems(&(table.clone() + "max_rate = \"1MB\"\nstream_interval = \"1s\"\n"));
    assert_eq!(problems.len(), 2, "{problems:#?}");
    assert_has(
        &problems,
        "backup.max_rate",
        "not supported with pgBackRest",
    );
    let missing = table.replace("pgbackrest.conf", "nowhere.conf");
    assert_has(
        &fixture.problems(&missing),
        "backup.repository",
        "nowhere.conf",
    );
}

#[test]
fn secrets_that_the_first_release_tolerated_in_a_public_file_cause_a_warning() {
    let fixture = Fixture::new();
    let good = as_this_user(fixture.good());
    let path = fixture.path("clusterd.toml");
    for (text, count) in [
        (good.clone(), 0),
        (
            good.replace(
                "[security]\n",
                "[security]\ntls_key_password = \"sesame\"\n",
            ),
            1,
        ),
        (
            format!("{good}[pgbouncer]\naddresses = [\"a:6432\"]\npassword = \"sesame\"\n"),
            1,
        ),
        (
            format!("{good}[[webhooks]]\nname = \"a\"\nurl = \"http://a\"\nkey = \"sesame\"\n"),
            1,
        ),
    ] {
        let private = fixture.load(&text, NO_ENVIRONMENT).expect("loads");
        assert_eq!(private.warnings, Vec::<String>::new());
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).expect("chmod");
        let public = Config::load(&path, NO_ENVIRONMENT).expect("still loads");
        assert_eq!(public.warnings.len(), count, "{text}");
    }
}

#[test]
fn the_tls_passphrase_is_redacted_and_the_app_password_file_is_a_source() {
    let fixture = Fixture::new();
    fixture.write_private("passphrase", "sesame\n");
    fixture.write_private("app", "app password\n");
    let here = fixture.dir.path().display();
    let security = format!("[security]\ntls_key_password_file = \"{here}/passphrase\"\n");
    let postgres = format!(
        "[postgres]\napp_database = \"shop\"\napp_user = \"shop\"\n\
         app_password_file = \"{here}/app\"\n"
    );
    let text = as_this_user(fixture.good())
        .replace("[security]\n", &security)
        .replace("[postgres]\n", &postgres);
    let config = fixture.load(&text, NO_ENVIRONMENT).expect("loads");
    assert!(config.secrets().contains(&"sesame".to_owned()));
    let sources = config.sources(&fixture.path("clusterd.toml"));
    assert!(sources.contains(&fixture.path("app")), "{sources:?}");
}

#[test]
fn a_wal_segment_size_of_zero_falls_back_to_the_default_with_a_warning() {
    let fixture = Fixture::new();
    let text = as_this_user(fixture.good())
        .replace("[postgres]\n", "[postgres]\nwal_segment_size = \"0\"\n");
    let config = fixture.load(&text, NO_ENVIRONMENT).expect("loads");
    assert_has(&config.warnings, "postgres.wal_segment_size", "using 4MB");
    assert_eq!(config.postgres.expect("a database").wal_segment_mb, 4);
}

#[test]
fn names_override_the_released_keys_of_an_earlier_file() {
    let fixture = Fixture::new();
    fs::create_dir(fixture.path("conf")).expect("created");
    let good = as_this_user(fixture.good());
    fixture.write_private("conf/10.toml", &format!("{good}[settings]\nk = 1\n"));
    fixture.write_private(
        "conf/20.toml",
        "[settings]\nsync_standbys = 3\nmin_sync_standbys = 2\nseal_timeout = \"2s\"\n\
         [[webhooks]]\nname = \"a\"\nurl = \"http://a\"\nmin_severity = \"info\"\n",
    );
    let config = Config::load(&fixture.path("conf"), NO_ENVIRONMENT).expect("loads");
    let settings = &config.settings;
    assert_eq!(
        (settings.k, settings.k_min, settings.seal_patience_ms),
        (3, 2, 2000)
    );
    std::assert_matches!(config.webhooks[0].min_severity, Severity::Info);
    let reported = config.file_values().own;
    assert_eq!(reported["webhooks.a"], "********");
    assert_eq!(reported["parameters.jit"], "off");
}

#[test]
fn initial_settings_with_a_wrong_name_or_type_are_reported_at_once() {
    let fixture = Fixture::new();
    let problems = fixture.problems(&format!(
        "{}[settings]\ncolour = 1\nrto = \"1h\"\nk = 1\nsync_standbys = 2\nk_min = -1\n\
         probe_limit = 5\nzones = \"east\"\n",
        as_this_user(fixture.good())
    ));
    assert_eq!(problems.len(), 6, "{problems:#?}");
    assert_has(&problems, "settings.colour", "not a key");
    assert_has(&problems, "settings.rto", "clusterctl settings set");
    assert_has(&problems, "settings.k", "also set as sync_standbys");
    assert_has(&problems, "settings.min_sync_standbys", "-1");
    assert_has(&problems, "settings.probe_limit", "string");
    assert_has(&problems, "settings.zones", "table");
}

#[test]
fn an_external_archiver_is_wrapped_and_redacted_and_runs_after_the_repository() {
    let fixture = Fixture::new();
    let text = as_this_user(fixture.good())
        .replace("jit = false", "Archive_Command = \"send --key hush\"")
        + "[backup]\nrepository = \"/srv/a\"\n";
    let config = fixture.load(&text, NO_ENVIRONMENT).expect("loads");
    assert!(config.has_external_archiver);
    assert!(config.secrets().contains(&"send --key hush".to_owned()));
    let postgres = config.postgres.expect("a database");
    assert!(!postgres.parameters.contains_key("archive_command"));
    assert!(postgres.fetch_command.is_some() && postgres.external_restore_command.is_none());
    let command = postgres.archive_command.expect("archives");
    let (own, external) = command.split_once(" && ").expect("two commands");
    assert!(own.contains("archive.sock"), "{own}");
    assert!(external.ends_with("='send --key hush' %f"), "{external}");
}

#[test]
fn a_new_host_gets_the_keys_of_the_current_stores_only() {
    use cluster_core::features::backups::state::repository::{Destination, SECRETS_FILE};

    let fixture = Fixture::new();
    let config = fixture.load(&fixture.good(), NO_ENVIRONMENT);
    let mut sources = config.expect("valid").backup_sources;
    sources.directory = fixture.path("");
    let keys = "['s3://b/new']\ntoken = 'current'\n['s3://b/old']\ntoken = 'former'\n";
    fixture.write_private(SECRETS_FILE, keys);
    let mut inherited = super::inherited::Inherited::default();
    let store = "s3://b/new/ aws_region=x".parse().expect("a store");
    inherited.settings.repository = Destination::Store(store);
    let exported = sources.export_secrets(&inherited.settings).expect("read");
    assert!(!exported.contains("former"), "{exported}");

    fixture.write_private(SECRETS_FILE, &exported);
    sources.save(&inherited).expect("saved");
    let backup = sources.load().expect("loads").expect("a repository");
    let text = fs::read_to_string(backup.options.credentials.expect("a file"));
    assert_eq!(
        text.expect("read"),
        "aws_region = \"x\"\ntoken = \"current\"\n"
    );
}
