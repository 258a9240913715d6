//! Tests the changes that `local move` makes to the files of a stopped member.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Output};

const CONFIG: &str = "# Ours.\r
name = 'a'\r
members = [\r
  { name = 'a', peer = '127.0.0.2:7009' }, # rack 1\r
  { name = 'b', peer = '127.0.0.3:7009' },\r
]\r
";
const DROP_IN: &str = "[listen]\ngrpc = '127.0.0.2:7009' # private\nhttp = '127.0.0.22:8008'\n";

fn host() -> tempfile::TempDir {
    let directory = tempfile::tempdir().expect("temporary directory");
    let root = directory.path();
    fs::create_dir(root.join("clusterd.toml.d")).expect("created");
    let published = r#"{"endpoints": ["127.0.0.2:7009"], "ca": "", "members": [
        {"name": "a", "peer": "127.0.0.2:7009", "kind": "database"},
        {"name": "b", "peer": "127.0.0.3:7009", "kind": "database"},
        {"name": "w", "peer": "127.0.0.4:7009", "kind": "witness"}]}"#;
    for (name, text) in [
        ("clusterd.toml", CONFIG),
        ("clusterd.toml.d/1.toml", DROP_IN),
        ("clusterd.toml.d/2.toml", &format!("state_dir = {root:?}")),
        ("client.json", published),
    ] {
        fs::write(root.join(name), text).expect("written");
        fs::set_permissions(root.join(name), fs::Permissions::from_mode(0o640)).expect("set");
    }
    directory
}

fn relocate(root: &Path, arguments: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_clusterctl"));
    command
        .args(["local", "move", "--config"])
        .arg(root.join("clusterd.toml"));
    command.args(arguments.split(' ')).output().expect("runs")
}

fn files(root: &Path) -> [String; 2] {
    ["clusterd.toml", "clusterd.toml.d/1.toml"]
        .map(|name| fs::read_to_string(root.join(name)).expect("read"))
}

#[test]
fn a_swap_changes_only_the_addresses_and_can_be_repeated() {
    let host = host();
    let expected = [
        CONFIG
            .replace("'127.0.0.2:7009'", "\"127.0.0.3:7009\"")
            .replace("'127.0.0.3:7009'", "\"127.0.0.2:7009\""),
        DROP_IN.replace("'127.0.0.2:7009'", "\"127.0.0.3:7009\""),
    ];
    for _ in 0..2 {
        let output = relocate(host.path(), "a=127.0.0.3 b=127.0.0.2");
        assert!(output.status.success(), "{output:?}");
        assert_eq!(files(host.path()), expected);
    }
    let metadata = fs::metadata(host.path().join("clusterd.toml")).expect("exists");
    assert_eq!(metadata.permissions().mode() & 0o777, 0o640);
}

#[test]
fn an_unlisted_member_is_added_and_a_lost_comment_is_kept() {
    let host = host();
    assert!(relocate(host.path(), "w=[fd00::4]").status.success());
    let file: toml::Table = toml::from_str(&files(host.path())[0]).expect("valid");
    assert_eq!(file["members"][2]["peer"].as_str(), Some("[fd00::4]:7009"));
    assert_eq!(file["members"][2]["kind"].as_str(), Some("witness"));
    let old = fs::read_to_string(host.path().join("clusterd.toml.old"));
    assert_eq!(old.expect("kept"), CONFIG);
}

#[test]
fn a_dry_run_or_bad_input_changes_nothing() {
    let host = host();
    for (arguments, code, message) in [
        ("a=127.0.0.9 --dry-run", 0, "Would write"),
        ("127.0.0.9", 2, "is not NAME=HOST"),
        ("a=127.0.0.9:8009", 2, "omit any port"),
        ("a=0.0.0.0", 2, "is not NAME=HOST"),
        ("b=127.0.0.8 b=127.0.0.9", 2, "named twice"),
        ("x=127.0.0.9", 2, "no member `x`"),
        ("a=127.0.0.3", 2, "a and b would both"),
        ("a=127.0.0.4", 2, "a and w would both"),
        ("a=192.0.2.1", 3, "no interface"),
    ] {
        let output = relocate(host.path(), arguments);
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(printed.contains(message), "{arguments}: {printed}");
        assert_eq!(output.status.code(), Some(code), "{arguments}");
        assert_eq!(files(host.path()), [CONFIG, DROP_IN]);
    }
}
