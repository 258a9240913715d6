//! Tests of the generated configuration file.

use super::*;

fn rendered(database: Option<Database>, keys: &str) -> Table {
    let peer = |name: &str| Peer {
        name: name.to_owned(),
        peer: format!("{name}:8009"),
        is_witness: false,
    };
    let member = Member {
        cluster: "main".to_owned(),
        name: "b".to_owned(),
        preset: None,
        members: vec![peer("a"), peer("b")],
        database,
        keys: toml::from_str(keys).unwrap(),
    };
    let secrets = Secrets::generate();
    let text = render(&member, &secrets, Path::new("/etc/clusterd")).unwrap();
    assert!(!text.contains(&secrets.cluster_secret));
    let formed = with_join_only(&text);
    assert_eq!(with_join_only(&formed), formed);
    toml::from_str(&formed).unwrap()
}

#[test]
fn database_member_names_only_the_secrets_that_it_uses() {
    let data_dir = "/srv/my \"data\"\\main";
    let database = Database {
        postgres: Postgres {
            bin_dir: "/usr/pgsql-16/bin".into(),
            major: 16,
            data_dir: data_dir.into(),
        },
        port: 5433,
        hba: Vec::new(),
        keys: toml::from_str("socket_dir = '/tmp'").unwrap(),
    };
    let file = rendered(Some(database), "");
    let postgres = &file["postgres"];
    assert_eq!(postgres["data_dir"].as_str(), Some(data_dir));
    assert_eq!(postgres["socket_dir"].as_str(), Some("/tmp"));
    let rewind = postgres["rewind_password_file"].as_str();
    assert_eq!(rewind, Some("/etc/clusterd/rewind-password"));
    assert!(postgres.get("app_password_file").is_none());
    assert_eq!(file["join_only"].as_bool(), Some(true));
}

#[test]
fn witness_has_no_postgres_and_further_keys_are_merged() {
    let file = rendered(None, "[security]\nrequire_viewer = true");
    assert_eq!(file["kind"].as_str(), Some("witness"));
    assert!(!file.contains_key("postgres") && !file.contains_key("guard"));
    assert_eq!(file["security"]["require_viewer"].as_bool(), Some(true));
    assert_eq!(file["security"]["builtin_tls"].as_bool(), Some(true));
}

#[test]
fn a_file_with_a_password_is_private() {
    for (text, expected) in [
        ("hba = ['host all all all ldap ldapbindpasswd=x']", 0o600),
        ("parameters = { 'app.jwt' = 'x' }", 0o600),
        (
            "hba = ['host all all all md5']\napp_password_file = '/etc/x'",
            0o644,
        ),
    ] {
        assert_eq!(mode(&format!("[postgres]\n{text}")), expected, "{text}");
    }
}
