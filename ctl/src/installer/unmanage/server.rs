//! Prepares the data directory for its successor, starts the server and checks the result.

use std::path::Path;
use std::time::Duration;

use clusterd_guard::privileges::Account;

use super::export::{self, UNIT};
use super::limits;
use super::plan::{Database, OPTIONS, Plan, SAVED, Standing, Successor};
use crate::client::follow::{Deadline, Progress, follow};
use crate::exit::{CliError, ExitKind};
use crate::host::debian_tools::{self, Adopted};
use crate::host::server::Server;
use crate::host::{files, process, refused, systemd};
use crate::installer::import_patroni::normalize_name;
use crate::installer::patroni::Service;

/// Runs in the data directory as its owner, and may be repeated. `$1` is the directory of the saved
/// files, or empty. `$2` is the role.
///
/// The daemon removed the parameters that it manages from `postgresql.auto.conf`, and replaced
/// `postmaster.opts` to prevent a manual start.
const RESET: &str = r#"
rm -f postmaster.opts postmaster.opts.clusterd
if [ -n "$1" ]; then
    cp "$1/postmaster.opts" .
    for file in "$1/postgresql.auto.conf" postgresql.auto.conf; do
        if [ -f "$file" ]; then cat "$file"; echo; fi
    done >postgresql.auto.conf.new
    sync postmaster.opts postgresql.auto.conf.new
    mv postgresql.auto.conf.new postgresql.auto.conf
fi
rm -f clusterd-foreign-start.conf clusterd-imported.json
if [ "$2" = primary ]; then rm -f standby.signal; else touch standby.signal; fi
sync .
"#;
/// A standby that is still a member may be streaming, and reconnects after it is terminated.
const DROP_SLOTS: &str = r"DO $$ DECLARE slot record; BEGIN FOR attempt IN 1..200 LOOP
  SELECT * INTO slot FROM pg_replication_slots WHERE slot_name LIKE 'clusterd\_%' AND slot_type = 'physical';
  IF NOT FOUND THEN RETURN; END IF;
  BEGIN PERFORM pg_drop_replication_slot(slot.slot_name);
  EXCEPTION WHEN object_in_use THEN PERFORM pg_terminate_backend(slot.active_pid), pg_sleep(0.02); END;
END LOOP; RAISE 'replication slot % stays in use', slot.slot_name; END $$";

fn patroni(plan: &Plan) -> Option<&Service> {
    match plan.successor()? {
        Successor::Patroni(service) => Some(service),
        Successor::FormerUnit(_) | Successor::FormerCommand | Successor::Exported(_) => None,
    }
}

/// Whether the server is a standby that Patroni will not look after.
pub fn is_plain_standby(plan: &Plan) -> bool {
    plan.standing == Standing::Standby && patroni(plan).is_none()
}

/// The start of the command that makes a new standby, which uses `slot`.
pub fn base_backup_command(slot: Option<&str>) -> String {
    match slot {
        Some(slot) => format!("pg_basebackup -R -S {slot}"),
        None => "pg_basebackup -R".to_owned(),
    }
}

/// Checks that Patroni would neither rewind the primary nor promote a standby.
pub fn check_patroni(plan: &Plan) -> Result<(), CliError> {
    let Some(service) = patroni(plan) else {
        return Ok(());
    };
    let members = service.members().map_err(|error| {
        refused(format!(
            "{error}\nStart Patroni's configuration store, or pass --without-patroni"
        ))
    })?;
    let mut leaders = members.iter().filter(|it| it.is_leader());
    match leaders.find(|it| normalize_name(&it.member) != plan.member) {
        Some(other) if plan.is_primary => Err(refused(format!(
            "Patroni regards {} as its leader, and would rewind this server; stop Patroni there, \
             and wait until its ttl has passed",
            other.member
        ))),
        None if !plan.is_primary => Err(refused(
            "Patroni has no leader; first run `clusterctl unmanage` on the primary, or pass \
             --without-patroni",
        )),
        Some(_) | None => Ok(()),
    }
}

/// Only a paused Patroni makes a running primary its leader, whichever member was the last one.
pub fn pause_patroni(plan: &Plan) -> Result<(), CliError> {
    match patroni(plan) {
        Some(service) if plan.is_primary => service.set_paused(true),
        Some(_) | None => Ok(()),
    }
}

pub fn server(database: &Database) -> Result<Server, CliError> {
    Server::require(&database.data_dir, Some(&database.superuser))
}

/// Removes what the daemon added to the data directory. The member must be stopped.
pub fn prepare(plan: &Plan) -> Result<(), CliError> {
    let Some(database) = &plan.database else {
        return Ok(());
    };
    let (data_dir, saved) = (&database.data_dir, plan.state_dir.join(SAVED));
    let is_running = server(database)?.postmaster()?.is_some();
    if plan.standing == Standing::NotAdopted && (is_running || !saved.exists()) {
        return Ok(());
    }
    if is_running {
        return Err(refused(format!(
            "a server still runs in {}",
            data_dir.display()
        )));
    }
    eprintln!("- prepare {}", data_dir.display());
    let (saved, raises_limits) = match &database.successor {
        Successor::Exported(exported) => {
            let owner = Account::by_name(&database.user).map_err(CliError::unexpected)?;
            for (name, text) in exported {
                let path = data_dir.join(name);
                if files::read(&path)?.is_some_and(|old| old != *text) {
                    files::move_aside(&path)?;
                }
                files::write_state(data_dir, name, text, &owner)?;
            }
            (Path::new(""), false)
        }
        Successor::FormerUnit(_) | Successor::FormerCommand => (saved.as_path(), !plan.is_primary),
        // Patroni raises a standby's limits by itself.
        Successor::Patroni(_) => (saved.as_path(), false),
    };
    if raises_limits {
        limits::save(database, saved)?;
    }
    let role = if plan.is_primary {
        "primary"
    } else {
        "standby"
    };
    let mut shell = process::command_as(&database.user, "sh")?;
    shell
        .current_dir(data_dir)
        .args(["-e", "-c", &format!("umask 077{RESET}"), "sh"]);
    process::run(shell.arg(saved).arg(role))?;
    if raises_limits {
        limits::raise(database, saved)?;
    }
    Ok(())
}

/// Gives Debian's tools their cluster and their log file back. The daemon must be stopped.
pub fn release(plan: &Plan) -> Result<(), CliError> {
    plan.adopted.iter().try_for_each(Adopted::release)?;
    debian_tools::unlink_log(&plan.state_dir)
}

/// Starts the server under its successor, and waits until it serves in its role.
pub async fn start(plan: &Plan, timeout: Duration) -> Result<(), CliError> {
    let Some(database) = &plan.database else {
        return Ok(());
    };
    let (server, deadline) = (server(database)?, Deadline::after(timeout));
    let bin_dir = &database.bin_dir;
    let is_running = server.postmaster()?.is_some();
    // The operator may have replaced the data after an earlier attempt.
    if is_plain_standby(plan) && !database.data_dir.join("standby.signal").exists() {
        return Err(refused(format!(
            "{} has no standby.signal, so its server would be a second primary; to make it a \
             standby, {}replace the data with `{}`",
            database.data_dir.display(),
            if is_running { "stop it and " } else { "" },
            base_backup_command(plan.slot.as_deref())
        )));
    }
    eprintln!("- start PostgreSQL");
    match &database.successor {
        Successor::Patroni(service) if !plan.is_primary => service.restore()?,
        Successor::FormerUnit(unit) => {
            match &server.debian {
                Some(debian) => {
                    files::write(&debian.config_dir.join("start.conf"), "auto\n", 0o644)?
                }
                None => {
                    systemd::systemctl(&["enable", "--no-reload", "--quiet", "--", unit])?;
                }
            }
            systemd::systemctl(&["daemon-reload"])?;
            if !is_running || !systemd::is_active(unit)? {
                server.restart(bin_dir)?;
            }
        }
        Successor::Exported(_) if plan.has_units => {
            let socket_dir = database.socket_dir.as_deref();
            let text = export::unit(&database.user, bin_dir, &database.data_dir, socket_dir);
            systemd::install_drop_in(&systemd::local_unit(UNIT), &text)?;
            systemd::systemctl(&["enable", "--now", "--quiet", UNIT])?;
        }
        _ if is_running => {}
        Successor::Exported(_) => server.pg_ctl(bin_dir, "start")?,
        // A paused Patroni starts nothing. `restart` uses the former command line.
        Successor::Patroni(_) | Successor::FormerCommand => {
            restore_command_line(database)?;
            server.pg_ctl(bin_dir, "restart")?;
        }
    }
    let service = patroni(plan);
    if let Some(service) = service.filter(|_| !plan.is_primary) {
        wait_for_patroni(plan, service, deadline).await?;
    }
    wait_for_role(plan, database, &server, deadline).await?;
    query(database, &server, DROP_SLOTS)?;
    if plan.unit() == Some(UNIT) {
        debian_tools::register(&server, bin_dir, UNIT);
    }
    if let Some(service) = service.filter(|_| plan.is_primary) {
        eprintln!("- start {}, and resume Patroni once it leads", service.unit);
        service.restore()?;
        wait_for_patroni(plan, service, deadline).await?;
        service.set_paused(false)?;
    }
    if plan.is_primary && !query(database, &server, "SHOW synchronous_standby_names")?.is_empty() {
        eprintln!(
            "clusterctl: warning: synchronous_standby_names is set, so commits may wait until a \
             standby is back"
        );
    }
    Ok(())
}

/// A new base backup has no `postmaster.opts`.
fn restore_command_line(database: &Database) -> Result<(), CliError> {
    match &database.former_options {
        Some(line) if !database.data_dir.join(OPTIONS).exists() => {
            let owner = Account::by_name(&database.user).map_err(CliError::unexpected)?;
            files::write_state(&database.data_dir, OPTIONS, line, &owner)
        }
        Some(_) | None => Ok(()),
    }
}

async fn wait_for_role(
    plan: &Plan,
    database: &Database,
    server: &Server,
    deadline: Deadline,
) -> Result<(), CliError> {
    let expected = if plan.is_primary { "f" } else { "t" };
    let poll = async || {
        if let Some(unit) = plan.unit().filter(|_| patroni(plan).is_none())
            && systemd::property(unit, "ActiveState")? == "failed"
        {
            let text = format!("{unit} has failed:\n{}", systemd::journal_of(&[unit], 15));
            return Err(CliError::new(ExitKind::Failed, text));
        }
        Ok(
            match query(database, server, "SELECT pg_is_in_recovery()") {
                Ok(found) if found == expected => Progress::Done(()),
                Ok(found) => Progress::Waiting(format!("pg_is_in_recovery() is {found}")),
                Err(error) => Progress::Waiting(error.message),
            },
        )
    };
    let unfinished = |last: &str| {
        format!("PostgreSQL is not ready ({last}); see its log, and repeat this command")
    };
    follow(deadline, poll, unfinished).await
}

async fn wait_for_patroni(
    plan: &Plan,
    service: &Service,
    deadline: Deadline,
) -> Result<(), CliError> {
    let poll = async || {
        let members = service.members()?;
        let own = members
            .iter()
            .find(|it| normalize_name(&it.member) == plan.member);
        Ok(match own {
            // Before version 3.0.4, a streaming standby is `running` too.
            Some(own)
                if own.is_leader() == plan.is_primary
                    && ["running", "streaming"].contains(&own.state.as_str()) =>
            {
                Progress::Done(())
            }
            Some(own) => Progress::Waiting(format!("its state is {}", own.state)),
            None => Progress::Waiting("it is not listed".to_owned()),
        })
    };
    let unit = &service.unit;
    let unfinished = |last: &str| {
        format!(
            "Patroni's member is not ready ({last}); see `journalctl -u {unit}`, and repeat this command"
        )
    };
    follow(deadline, poll, unfinished).await
}

fn query(database: &Database, server: &Server, sql: &str) -> Result<String, CliError> {
    server.query(&database.bin_dir, "template1", sql)
}
