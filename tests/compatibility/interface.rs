//! Names that scripts and other programs rely on may be added, but never removed.

use std::process::Command;

use anyhow::Result;
use clap::CommandFactory;
use cluster_core::cluster::reason;
use cluster_core::{Assignment, SettingsChange};
use cluster_tests::cluster::host::Host;
use cluster_tests::programs;
use prost::Message;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet};

use crate::fixtures::{Names, require_no_removals};

#[test]
fn commands_and_flags() -> Result<()> {
    let mut names = Names::new();
    from_clap(
        &clusterctl::cli::Arguments::command(),
        "clusterctl",
        &mut names,
    );
    for program in ["clusterd", "clusterd-guard", "clusterd-backup"] {
        from_help(&[program], &mut names)?;
    }
    // Hidden, but a daemon that has not been restarted yet runs them in the upgraded binary.
    for command in "ahead catalog drill external rebuild replayable sandbox source take".split(' ')
    {
        from_help(&["clusterd-backup", command], &mut names)?;
    }
    require_no_removals("command_line.txt", &names)
}

fn from_clap(command: &clap::Command, path: &str, names: &mut Names) {
    names.insert(path.to_owned());
    for (position, _) in (1..).zip(command.get_positionals()) {
        names.insert(format!("{path} <{position}>"));
    }
    for argument in command.get_arguments() {
        let aliases = argument.get_all_aliases().into_iter().flatten();
        for long in aliases.chain(argument.get_long()) {
            names.insert(format!("{path} --{long}"));
            if argument.get_action().takes_values() {
                for value in argument.get_possible_values() {
                    names.insert(format!("{path} --{long}={}", value.get_name()));
                }
            }
        }
        names.extend(argument.get_short().map(|short| format!("{path} -{short}")));
        names.extend(
            argument
                .get_env()
                .map(|name| format!("{path} ${}", name.display())),
        );
    }
    for subcommand in command.get_subcommands() {
        for name in subcommand.get_all_aliases().chain([subcommand.get_name()]) {
            from_clap(subcommand, &format!("{path} {name}"), names);
        }
    }
}

/// For binaries whose argument types are not in a library.
fn from_help(words: &[&str], names: &mut Names) -> Result<()> {
    let mut command = Command::new(programs::binary_path(words[0])?);
    command.args(&words[1..]).arg("-h");
    let (help, path) = (Host::run(command)?, words.join(" "));
    let mut section = "";
    for line in help.lines() {
        let tokens = line.split([' ', ',']).filter(|token| !token.is_empty());
        if !line.starts_with(' ') {
            section = line;
        } else if section == "Commands:" {
            for name in tokens.take(1).filter(|name| *name != "help") {
                from_help(&[words, &[name]].concat(), names)?;
            }
        } else {
            let flags = tokens.take_while(|token| token.starts_with('-'));
            names.extend(flags.map(|flag| format!("{path} {flag}")));
        }
    }
    Ok(())
}

#[test]
fn protobuf_descriptors() -> Result<()> {
    let mut names = Names::new();
    for file in FileDescriptorSet::decode(cluster_proto::FILE_DESCRIPTOR_SET)?.file {
        protobuf_types(
            file.package(),
            &file.message_type,
            &file.enum_type,
            &mut names,
        );
        let stream = |is_stream| if is_stream { "stream " } else { "" };
        for service in &file.service {
            names.extend(service.method.iter().map(|method| {
                format!(
                    "{}.{}/{}({}{}) {}{}",
                    file.package(),
                    service.name(),
                    method.name(),
                    stream(method.client_streaming()),
                    method.input_type(),
                    stream(method.server_streaming()),
                    method.output_type()
                )
            }));
        }
    }
    require_no_removals("protobuf.txt", &names)
}

fn protobuf_types(
    scope: &str,
    messages: &[DescriptorProto],
    enums: &[EnumDescriptorProto],
    names: &mut Names,
) {
    for enumeration in enums {
        for value in &enumeration.value {
            names.insert(format!(
                "{scope}.{}.{} = {}",
                enumeration.name(),
                value.name(),
                value.number()
            ));
        }
    }
    for message in messages {
        let scope = format!("{scope}.{}", message.name());
        for field in &message.field {
            // An `optional` field is the only member of a synthetic oneof.
            let presence = match field.oneof_index {
                Some(index) => format!("oneof {}", message.oneof_decl[index as usize].name()),
                None => format!("{:?}", field.label()),
            };
            let (name, number) = (field.name(), field.number());
            names.insert(format!(
                "{scope}.{name} = {number} {presence} {:?}{}",
                field.r#type(),
                field.type_name()
            ));
        }
        protobuf_types(&scope, &message.nested_type, &message.enum_type, names);
    }
}

#[test]
fn reason_codes() -> Result<()> {
    // Their steps no longer exist. The codes must not get another meaning.
    let retired = ["lower-parameters"];
    let current = reason::ALL.iter().map(|(code, _)| *code);
    let codes = current.inspect(|code| assert!(!retired.contains(code)));
    let codes = codes.chain(retired).map(str::to_owned);
    require_no_removals("reason_codes.txt", &codes.collect())
}

#[test]
fn alert_names() -> Result<()> {
    let rules = include_str!("../../config/prometheus/alerts.yml").lines();
    let alerts = rules.filter_map(|line| line.trim().strip_prefix("- alert: "));
    require_no_removals("alerts.txt", &alerts.map(str::to_owned).collect())
}

/// Covers metrics that a healthy cluster omits. The monitoring scenarios compare this page with the daemon.
#[test]
fn documented_metrics() -> Result<()> {
    let spans = include_str!("../../docs/reference/metrics.md")
        .lines()
        .filter_map(|row| row.strip_prefix('|')?.split('|').next());
    let metrics = spans
        .flat_map(|cell| cell.split('`'))
        .filter(|name| name.starts_with("clusterd_") || name.starts_with("patroni_"));
    require_no_removals("metrics.txt", &metrics.map(str::to_owned).collect())
}

/// An example of each key of `clusterctl settings set`, separated by semicolons.
const CLUSTER_SETTINGS: &str = "mode=async; mode=sync; mode=strict; k=2; k_min=1; preset=fast; preset=lan; \
    preset=wan; zones.db1=east; parameters.work_mem=8MB; primary.parameters.work_mem=8MB; \
    standby.parameters.work_mem=8MB; maximum_lag_on_failover=1MB; maximum_lag_on_failover=1048576; \
    seal_patience=2s; probe_limit=5s; keep_standby_sessions=true; accept_other_collations=true; \
    hba.10=host all all ::1/128 md5; primary.hba.10=host all all ::1/128 md5; \
    standby.hba.10=host all all ::1/128 md5; ident.10=map a b; primary.ident.10=map a b; \
    standby.ident.10=map a b; slots.feed=physical; member_slots_ttl=30min; \
    standby_cluster=db1,db2:5432 slot=site; backup_schedule=every 6h; backup_schedule=30 2 * * mon-fri; \
    incrementals=6; verify_schedule=daily 02:00; verify_level=files; verify_timeout=1h; \
    prune_schedule=weekly sun 02:00; keep_window=168h; keep_at_least=2; rto=1h; rpo=5min; backup_age=24h; \
    verification_age=48h; sync_standbys=2; min_sync_standbys=1; seal_timeout=1h30m; \
    full_backup_schedule=weekly sun 02:00; differential_backup_schedule=daily 02:00; \
    scrub_schedule=every 7d; scrub_rate=8MB; corruption_policy=alert; corruption_policy=repair; \
    failover_drill_schedule=every 7d; restore_drill_schedule=every 7d; site_drill_schedule=every 7d; \
    failover_drill_fault=kill-postgres; failover_drill_fault=stop-renewals; \
    failover_drill_fault=drop-replication; drill_accepts_data_loss=true; drill_window=daily 02:00; \
    drill_window_length=2h; endpoint=off; endpoint=on vip=10.0.0.9 name=db port=7432 pool_size=5 wait=9s; \
    backup_repository=/srv/backups; backup_repository=s3://bucket/prefix host_role; backup_repository=off; \
    backup_copies=/srv/one,/srv/two; backup_stream_interval=250ms; \
    auto_sync_standbys=true; require_other_zone=true; security.allow_join=false; \
    security.require_viewer=true; security.write_allowlist=10.0.0.0/8; security.client_auth=true; \
    security.http_client_auth=writes; security.plain_http_probes=true; \
    endpoint=on primary_vip=10.0.0.7 primary_name=rw read_vip=10.0.0.8 read_name=ro pooler=off; \
    backup_recipients=age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p";

/// The same for `settings set --member`.
const MEMBER_SETTINGS: &str = "parameters.work_mem=8MB; nofailover=true; failover_priority=2; \
    noloadbalance=true; clonefrom=true; nosync=true; sync_priority=2; apply_delay=1h; replicatefrom=db2; \
    nostream=true; tags.rack=7";

#[test]
fn settings_keys() {
    for (member, settings) in [(None, CLUSTER_SETTINGS), (Some("db1"), MEMBER_SETTINGS)] {
        for setting in settings.split("; ") {
            let (key, value) = setting.split_once('=').unwrap();
            let (change, problems) = SettingsChange::read(&[Assignment {
                key: key.to_owned(),
                value: value.to_owned(),
                member: member.map(str::to_owned),
            }]);
            assert!(problems.is_empty(), "{setting}: {problems:?}");
            assert_ne!(change, SettingsChange::default(), "{setting} is ignored");
        }
    }
}
