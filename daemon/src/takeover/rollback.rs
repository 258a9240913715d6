//! Generates the shell commands that revert a takeover. Before the restart there is nothing to
//! undo. Afterwards the data is kept, including everything written under clusterd.

use std::path::Path;

use cluster_host::shell::quote;
use cluster_postgres::{PostgresOptions, UnmanagedServer};

use crate::config::{Config, GuardStarter};

/// The subdirectory of `state_dir` with the files needed for a rollback.
pub const ROLLBACK_DIR: &str = "taken-over";

/// The rollback steps for a primary. Lines starting with `#` are comments; the others are commands.
pub fn primary_steps(
    config: &Config,
    postgres: &PostgresOptions,
    old: &UnmanagedServer,
    config_file: &Path,
) -> Vec<String> {
    let data = quote(&postgres.data_dir.display().to_string());
    let backup_dir = config.state_dir.join(ROLLBACK_DIR);
    let mut steps = vec![
        "# Before the restart: stop clusterd (Ctrl-C). The old server has not been changed."
            .to_owned(),
        "# After the restart: 1. Stop clusterd and its guard on every other member, then \
         here. This stops PostgreSQL."
            .to_owned(),
        stop_daemon_command(config),
    ];
    steps.push(
        "# 2. On this host, remove standby.signal and the files that clusterd added.".to_owned(),
    );
    steps.push(format!(
        "rm -f {data}/standby.signal {data}/clusterd-foreign-start.conf {data}/clusterd-imported.json {data}/postmaster.opts*"
    ));
    steps.push(restore_auto_conf_command(&backup_dir, &data));
    steps.push("# 3. Start the server as before.".to_owned());
    steps.push(start_command(postgres, old, config_file));
    steps.push(
        "# 4. Drop the members' replication slots, which would retain WAL indefinitely.".to_owned(),
    );
    steps.push(format!(
        "runuser -u {} -- {} {} -p {} -d postgres -c \"SELECT pg_drop_replication_slot(slot_name) \
         FROM pg_replication_slots WHERE slot_name LIKE 'clusterd\\_%'\"",
        quote(&postgres.os_user),
        quote(&postgres.bin_dir.join("psql").display().to_string()),
        old.socket_dir
            .as_ref()
            .map(|directory| format!("-h {}", quote(&directory.display().to_string())))
            .unwrap_or_default(),
        old.port,
    ));
    steps.push(format!(
        "# 5. Before another takeover, empty {} on every member, and the other members' data \
         directories.",
        config.state_dir.display()
    ));
    steps
}

/// The rollback steps for a standby, which keeps `standby.signal` and follows its old primary
/// again.
pub fn standby_steps(
    config: &Config,
    postgres: &PostgresOptions,
    old: &UnmanagedServer,
    config_file: &Path,
) -> Vec<String> {
    let data = quote(&postgres.data_dir.display().to_string());
    let backup_dir = config.state_dir.join(ROLLBACK_DIR);
    vec![
        "# Before its primary is taken over: stop clusterd (Ctrl-C). The old standby has not \
         been changed."
            .to_owned(),
        "# Afterwards: 1. Stop clusterd and its guard on this host. This stops PostgreSQL."
            .to_owned(),
        stop_daemon_command(config),
        "# 2. Restore its settings, add the minimum values that recovery now requires, and \
         remove the files that clusterd added."
            .to_owned(),
        restore_auto_conf_command(&backup_dir, &data),
        format!("cat {data}/clusterd-foreign-start.conf >> {data}/postgresql.auto.conf"),
        format!(
            "rm -f {data}/clusterd-foreign-start.conf {data}/clusterd-imported.json {data}/postmaster.opts*"
        ),
        "# 3. Once its primary has been rolled back (see the steps there), start the standby \
         as before."
            .to_owned(),
        start_command(postgres, old, config_file),
    ]
}

fn stop_daemon_command(config: &Config) -> String {
    match config.guard.started_by {
        GuardStarter::Service => "systemctl disable --now clusterd clusterd-guard".to_owned(),
        GuardStarter::Daemon => "pkill -x clusterd; pkill -x clusterd-guard".to_owned(),
    }
}

fn restore_auto_conf_command(backup_dir: &Path, data: &str) -> String {
    format!(
        "cp -p {} {data}/postgresql.auto.conf",
        quote(
            &backup_dir
                .join("postgresql.auto.conf")
                .display()
                .to_string()
        )
    )
}

/// The command that originally started the server, as far as it can be determined.
fn start_command(postgres: &PostgresOptions, old: &UnmanagedServer, config_file: &Path) -> String {
    let debian = config_file
        .parent()
        .and_then(|directory| directory.strip_prefix("/etc/postgresql").ok());
    if let Some(directory) = debian {
        return format!(
            "pg_ctlcluster {} start",
            directory.display().to_string().replace('/', " ")
        );
    }
    if let Some(unit) = &old.unit {
        return format!("systemctl enable --now {unit}");
    }
    let pg_ctl = match old.command_line.first().map(Path::new) {
        Some(program) if program.is_absolute() => program.with_file_name("pg_ctl"),
        Some(_) | None => postgres.bin_dir.join("pg_ctl"),
    };
    let data = postgres.data_dir.display().to_string();
    let mut options = Vec::new();
    let mut words = old.command_line.iter().skip(1);
    while let Some(word) = words.next() {
        if word == "-D" {
            words.next();
        } else {
            options.push(quote(word));
        }
    }
    let options = if options.is_empty() {
        String::new()
    } else {
        format!(" -o {}", quote(&options.join(" ")))
    };
    format!(
        "runuser -u {} -- {} -D {} -l {}{options} -w start",
        quote(&postgres.os_user),
        quote(&pg_ctl.display().to_string()),
        quote(&data),
        quote(&format!("{data}/after-way-back.log")),
    )
}
