//! The running standby that `join --adopt` takes over, and the record of that takeover.

use std::path::Path;

use cluster_core::base::address::Address;
use cluster_host::pid_file::PidFile;

use crate::exit::CliError;
use crate::host::args::HostArgs;
use crate::host::server::Server;
use crate::host::{Member, config_path, files, refused};
use crate::installer::args::join::Join;
use crate::installer::init::adopt;
use crate::installer::patroni::{Migration, Patroni};

/// Exists until a standby without Patroni has been taken over. It holds its old slot and upstream.
pub const JOIN_UNFINISHED: &str = "join-unfinished";

pub(super) enum Standby {
    Patroni(Box<Patroni>),
    Plain(Box<Server>, PidFile),
}

impl Standby {
    /// The standby to adopt, if that is what the operator asks for.
    pub(super) fn find(args: &Join) -> Result<Option<Standby>, CliError> {
        if args.witness {
            return Ok(None);
        }
        match (Patroni::find(&args.host)?, args.adopt) {
            (Some(_), false) => Err(refused(
                "Patroni runs PostgreSQL on this host; pass --adopt to keep its data (--dry-run shows \
                 the steps)",
            )),
            (Some(patroni), true) => Ok(Some(Standby::Patroni(Box::new(patroni)))),
            (None, true) => Standby::plain(&args.host).map(Some),
            (None, false) => Ok(None),
        }
    }

    fn plain(args: &HostArgs) -> Result<Standby, CliError> {
        let server = adopt::only_server(args)?;
        let Some(server) = server.filter(|it| it.data_dir.join("standby.signal").exists()) else {
            return Err(refused(
                "--adopt: found no standby; name its directory with --data-dir, or omit --adopt on an empty host",
            ));
        };
        adopt::require_no_patroni(&server)?;
        match server.postmaster()?.filter(PidFile::is_ready) {
            Some(postmaster) => Ok(Standby::Plain(Box::new(server), postmaster)),
            None => Err(refused(format!(
                "the standby in {} does not accept connections; start it with hot_standby = on",
                server.data_dir.display()
            ))),
        }
    }

    pub(super) fn patroni(&self) -> Option<&Patroni> {
        match self {
            Standby::Patroni(patroni) => Some(patroni),
            Standby::Plain(..) => None,
        }
    }

    pub(super) fn server(&self) -> Result<Server, CliError> {
        match self {
            Standby::Patroni(patroni) => patroni.server(),
            Standby::Plain(server, _) => Ok(Server::clone(server)),
        }
    }

    /// Completes the operator's flags.
    pub(super) fn arguments(&self, args: &HostArgs) -> Result<HostArgs, CliError> {
        match self {
            Standby::Patroni(patroni) => patroni.arguments(args),
            Standby::Plain(server, _) => adopt::arguments(server, args),
        }
    }

    /// Adds this host's settings to the configuration of the member.
    pub(super) fn configure(&self, member: &mut Member) -> Result<(), CliError> {
        match (self, &mut member.database) {
            (Standby::Patroni(patroni), _) => patroni.configure(member)?,
            (Standby::Plain(server, postmaster), Some(database)) => {
                let mut keys = adopt::local_keys(server, postmaster)?;
                // Roles are replicated, so the cluster's name for this one applies.
                keys.remove("superuser");
                database.port = postmaster.port;
                database.keys.extend(keys);
                database.keys.remove("listen");
                adopt::keep_reach(server, member)?;
            }
            (Standby::Plain(..), None) => {}
        }
        Ok(())
    }

    /// Records how to continue. Without a standby, it removes the record of an earlier attempt.
    pub(super) fn record(standby: Option<&Standby>, member: &Member) -> Result<(), CliError> {
        Patroni::record(standby.and_then(Standby::patroni))?;
        let path = config_path(JOIN_UNFINISHED);
        let (Some(Standby::Plain(server, _)), Some(database)) = (standby, &member.database) else {
            return files::remove(&path);
        };
        let slot = server.query(
            &database.postgres.bin_dir,
            "template1",
            "SHOW primary_slot_name",
        )?;
        let upstream = upstream(server, &database.postgres.bin_dir)?;
        let upstream = upstream
            .ok_or_else(|| refused("the standby has stopped streaming; repeat this command"))?;
        files::write(&path, &format!("{slot} {upstream}"), 0o644)
    }
}

/// The server that a standby streams from.
pub(super) fn upstream(server: &Server, bin_dir: &Path) -> Result<Option<Address>, CliError> {
    const UPSTREAM: &str = "SELECT sender_port || ' ' || sender_host FROM pg_stat_wal_receiver \
                            WHERE status = 'streaming'";
    let row = server.query(bin_dir, "template1", UPSTREAM)?;
    Ok(row
        .split_once(' ')
        .and_then(|(port, host)| Address::new(host, port.parse().ok()?).ok()))
}

/// Whether the takeover of a standby, or of any server of Patroni, has steps left.
pub fn is_unfinished() -> Result<bool, CliError> {
    Ok(config_path(JOIN_UNFINISHED).exists() || Migration::unfinished()?.is_some())
}
