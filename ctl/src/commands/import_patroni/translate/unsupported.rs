//! Patroni settings that are unnecessary or have no direct equivalent.

use crate::commands::import_patroni::source::Source;

use super::Translated;

impl Translated {
    /// Discards settings for built-in behavior and for the external DCS.
    pub(super) fn discard_unneeded(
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
            file.discard(key);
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
                source.discard(key);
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
            dynamic.discard(key);
        }
        if dynamic.boolean("pause") == Some(true) {
            self.skip_with_advice("pause", "the new cluster starts unpaused");
        }
    }

    /// Converts `pg_basebackup` options, given as a list of flags and pairs or as a mapping.
    fn basebackup(&mut self, source: &mut Source) {
        const PASSED_THROUGH: [&str; 5] = [
            "checkpoint",
            "label",
            "manifest-checksums",
            "no-estimate-size",
            "no-verify-checksums",
        ];
        let path = source.path_of("basebackup");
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
                (name, Some(value)) if PASSED_THROUGH.contains(&name) => {
                    options.push(format!("--{name}={value}").into());
                }
                (name, None) if PASSED_THROUGH.contains(&name) => {
                    options.push(format!("--{name}").into())
                }
                ("verbose" | "progress", _) => {}
                (name, _) => {
                    let text =
                        format!("{name}: see postgres.clone_options, clone_compression, wal_dir");
                    self.skip_with_advice(&path, text);
                }
            }
        }
        if !options.is_empty() {
            self.put("postgres", "clone_options", options);
        }
    }

    /// Reports settings that have no direct equivalent.
    pub(super) fn report_unsupported(
        &mut self,
        postgresql: &mut Source,
        shared: &mut Source,
        dynamic: &mut Source,
        bootstrap: &mut Source,
    ) {
        let not_yet = "is not supported yet";
        for source in [postgresql, shared] {
            self.basebackup(source);
            if let Some(name) = source.text("krbsrvname") {
                self.put("postgres.conninfo", "krbsrvname", name);
            }
            for (key, advice) in [
                (
                    "callbacks",
                    "configure them in [callbacks]; see docs/guides/hooks.md",
                ),
                (
                    "create_replica_methods",
                    "configure one command in postgres.clone_command and list it in \
                     postgres.clone_methods",
                ),
                (
                    "custom_conf",
                    "clusterd manages the configuration; put parameters in \
                     [postgres.parameters]",
                ),
                (
                    "config_dir",
                    "clusterd manages the configuration, under state_dir",
                ),
                (
                    "recovery_conf",
                    "clusterd manages recovery; configure backups in [backup]",
                ),
                (
                    "pre_promote",
                    "configure it in [callbacks]; see docs/guides/hooks.md",
                ),
                (
                    "before_stop",
                    "configure it in [callbacks]; see docs/guides/hooks.md",
                ),
                ("proxy_address", not_yet),
                (
                    "bin_name",
                    "the binaries in postgres.bin_dir must have their standard names",
                ),
            ] {
                if source.discard(key) {
                    let path = source.path_of(key);
                    self.skip_with_advice(&path, advice);
                }
            }
        }
        for (key, advice) in [
            (
                "ignore_slots",
                "not needed: clusterd ignores slots that it did not create",
            ),
            (
                "standby_cluster",
                "a standby cluster must start from empty hosts; see settings.standby_cluster",
            ),
        ] {
            if dynamic.discard(key) {
                self.skip_with_advice(key, advice);
            }
        }
        for (key, advice) in [
            (
                "method",
                "applies only to a new cluster; this one already has data",
            ),
            (
                "post_bootstrap",
                "applies only to a new cluster; this one already has data",
            ),
            (
                "post_init",
                "applies only to a new cluster; this one already has data",
            ),
            (
                "users",
                "applies only to a new cluster; this one already has data",
            ),
        ] {
            if bootstrap.discard(key) {
                self.skip_with_advice(&format!("bootstrap.{key}"), advice);
            }
        }
    }
}
