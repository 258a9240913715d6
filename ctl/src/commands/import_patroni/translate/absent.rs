//! What has no place here: because other parts do it, or because it is not there.

use crate::commands::import_patroni::source::Source;

use super::Translated;

impl Translated {
    /// What other parts of ours do, or what only an outside store needed.
    pub(super) fn not_needed(
        &mut self,
        file: &mut Source,
        postgresql: &mut Source,
        shared: &mut Source,
        dynamic: &mut Source,
    ) {
        for key in [
            "etcd",
            "etcd3",
            "consul",
            "zookeeper",
            "exhibitor",
            "kubernetes",
            "raft",
            "namespace",
            "thread_pool_size",
            "thread_stack_size",
        ] {
            file.drop(key);
        }
        for source in [&mut *postgresql, &mut *shared] {
            for key in [
                "use_pg_rewind",
                "use_slots",
                "use_unix_socket",
                "use_unix_socket_repl",
                "pgpass",
                "remove_data_directory_on_rewind_failure",
                "remove_data_directory_on_diverged_timelines",
                "pg_ctl_timeout",
            ] {
                source.drop(key);
            }
        }
        for key in [
            "failsafe_mode",
            "check_timeline",
            "primary_race_backoff",
            "max_timelines_history",
            "primary_start_timeout",
            "primary_stop_timeout",
            "master_start_timeout",
            "master_stop_timeout",
            "maximum_lag_on_syncnode",
        ] {
            dynamic.drop(key);
        }
        if dynamic.switch("pause") == Some(true) {
            self.leave("pause", "the new cluster begins unpaused");
        }
    }

    /// Options of pg_basebackup, a list of words and of pairs, or a map.
    fn basebackup(&mut self, source: &mut Source) {
        const SAME: [&str; 5] = [
            "checkpoint",
            "label",
            "manifest-checksums",
            "no-estimate-size",
            "no-verify-checksums",
        ];
        let place = source.place_of("basebackup");
        let mut written = source.list("basebackup");
        let pairs = source.map("basebackup").texts().into_iter();
        written.extend(pairs.map(|(name, value)| format!("{name}: {value}")));
        let mut options: Vec<toml::Value> = Vec::new();
        for option in written {
            let (name, value) = match option.split_once(": ") {
                Some((name, value)) => (name, Some(value)),
                None => (option.as_str(), None),
            };
            match (name, value) {
                ("max-rate", Some(rate)) => {
                    let bytes = rate.trim_end_matches(['k', 'M']);
                    let unit = if rate.ends_with('M') { "MB" } else { "kB" };
                    self.put("postgres", "clone_rate_limit", format!("{bytes}{unit}"));
                }
                (name, Some(value)) if SAME.contains(&name) => {
                    options.push(format!("--{name}={value}").into());
                }
                (name, None) if SAME.contains(&name) => options.push(format!("--{name}").into()),
                ("verbose" | "progress", _) => {}
                (name, _) => {
                    let text =
                        format!("{name}: see postgres.clone_options, clone_compression, wal_dir");
                    self.leave(&place, text);
                }
            }
        }
        if !options.is_empty() {
            self.put("postgres", "clone_options", options);
        }
    }

    /// What we do not have.
    pub(super) fn not_there(
        &mut self,
        postgresql: &mut Source,
        shared: &mut Source,
        dynamic: &mut Source,
        bootstrap: &mut Source,
    ) {
        let not_yet = "is not there yet";
        for source in [postgresql, shared] {
            self.basebackup(source);
            if let Some(name) = source.text("krbsrvname") {
                self.put("postgres.conninfo", "krbsrvname", name);
            }
            for (key, what) in [
                ("callbacks", "programs go into [callbacks]: docs/guides/hooks.md"),
                (
                    "create_replica_methods",
                    "one program goes into postgres.clone_command, with postgres.clone_methods",
                ),
                (
                    "custom_conf",
                    "the configuration is clusterd's: parameters go into [postgres.parameters]",
                ),
                (
                    "config_dir",
                    "the configuration is clusterd's, below state_dir",
                ),
                (
                    "recovery_conf",
                    "recovery is clusterd's; backups are in [backup]",
                ),
                ("pre_promote", "it goes into [callbacks]: docs/guides/hooks.md"),
                ("before_stop", "it goes into [callbacks]: docs/guides/hooks.md"),
                ("proxy_address", not_yet),
                (
                    "bin_name",
                    "programs have their own names, in postgres.bin_dir",
                ),
            ] {
                if source.drop(key) {
                    let place = source.place_of(key);
                    self.leave(&place, what);
                }
            }
        }
        for (key, what) in [
            (
                "ignore_slots",
                "slots that clusterd did not make are left alone",
            ),
            (
                "standby_cluster",
                "a standby cluster begins with empty hosts: settings.standby_cluster",
            ),
        ] {
            if dynamic.drop(key) {
                self.leave(key, what);
            }
        }
        for (key, what) in [
            ("method", "only for a new cluster; yours has data"),
            ("post_bootstrap", "only for a new cluster; yours has data"),
            ("post_init", "only for a new cluster; yours has data"),
            ("users", "only for a new cluster; yours has data"),
        ] {
            if bootstrap.drop(key) {
                self.leave(&format!("bootstrap.{key}"), what);
            }
        }
    }
}
