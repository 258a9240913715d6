//! Reports the Patroni settings that are unnecessary or have no direct equivalent.

use cluster_core::features::settings::patroni;

use crate::installer::import_patroni::source::Source;

const HOOKS: &str = "configure in [callbacks]; see docs/guides/hooks.md";
const CLONE_COMMAND: &str =
    "configure one command in postgres.clone_command and list it in postgres.clone_methods";
const NEW_CLUSTER: &str = "applies only to a new cluster; this one already has data";

/// Reports the remaining keys of the top level.
pub(super) fn file(file: &mut Source) {
    for key in [
        "etcd",
        "etcd3",
        "consul",
        "zookeeper",
        "exhibitor",
        "kubernetes",
        "raft",
        "namespace",
    ] {
        file.skip(key, "not needed: the members store the cluster's state");
    }
    for key in ["thread_pool_size", "thread_stack_size"] {
        file.skip(key, "not needed");
    }
    file.skip("citus", "Citus clusters are not supported");
}

pub(super) fn watchdog(watchdog: &mut Source) {
    let is_used = watchdog.parsed("mode", "off, automatic or required", |mode| {
        match mode.to_ascii_lowercase().as_str() {
            "require" | "required" | "auto" | "automatic" => Some(true),
            "off" | "disable" | "disabled" => Some(false),
            _ => None,
        }
    });
    if is_used.unwrap_or_else(|| watchdog.peek("device").is_some()) {
        let device = watchdog.text("device");
        let advice = format!(
            "clusterd-guard stops PostgreSQL without a watchdog; to use one as well, set \
             guard.watchdog = \"{}\"",
            device.as_deref().unwrap_or("/dev/watchdog")
        );
        watchdog.note("mode", advice);
    }
    watchdog.skip_rest("not needed without guard.watchdog");
}

/// Reports the remaining keys of a local or shared `postgresql` section.
pub(super) fn postgresql(source: &mut Source) {
    for key in ["create_replica_methods", "create_replica_method"] {
        let mut methods = source.list(key);
        methods.retain(|method| method != "basebackup");
        for method in methods {
            source.note(key, format!("{method}: {CLONE_COMMAND}"));
            source.skip(&method, CLONE_COMMAND);
        }
    }
    for (key, advice) in [
        ("callbacks", HOOKS),
        ("pre_promote", HOOKS),
        ("before_stop", HOOKS),
        (
            "custom_conf",
            "clusterd manages the configuration; put parameters in [postgres.parameters]",
        ),
        (
            "config_dir",
            "clusterd manages the configuration, under state_dir",
        ),
        (
            "bin_name",
            "the binaries in postgres.bin_dir must have their standard names",
        ),
    ] {
        source.skip(key, advice);
    }
    meaningless(source, "postgresql.");
}

/// Reports the remaining keys of the dynamic configuration.
pub(super) fn dynamic(dynamic: &mut Source) {
    if dynamic.boolean("pause") == Some(true) {
        dynamic.note("pause", "the new cluster starts unpaused");
    }
    dynamic.skip(
        "standby_cluster",
        "a standby cluster must start from empty hosts; see settings.standby_cluster",
    );
    meaningless(dynamic, "");
}

/// Reports the remaining keys of the `bootstrap` section.
pub(super) fn bootstrap(bootstrap: &mut Source) {
    if let Some(method) = bootstrap.text("method") {
        bootstrap.note("method", NEW_CLUSTER);
        bootstrap.skip(&method, NEW_CLUSTER);
    }
    for key in ["post_bootstrap", "post_init", "users"] {
        bootstrap.skip(key, NEW_CLUSTER);
    }
}

/// Reports the keys that `PATCH /config` also ignores.
fn meaningless(source: &mut Source, prefix: &str) {
    for key in source.keys() {
        if let Some(reason) = patroni::ignored(&format!("{prefix}{key}")) {
            source.skip(&key, reason);
        }
    }
}
