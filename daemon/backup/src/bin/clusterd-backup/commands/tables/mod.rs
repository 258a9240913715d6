//! `clusterd-backup tables`: restores a temporary copy of one database, and loads tables from it into
//! the running primary in one transaction.
//!
//! A table whose name is taken is first moved to another schema in the copy, so that `pg_dump` writes
//! all of its names consistently.

mod catalog;
mod load;

use anyhow::{Context, Result, bail, ensure};
use cluster_backup::Repository;
use cluster_backup::format::restore_messages::{
    PROGRESS_INTERVAL, RestoreMessage, RestoredTable, RestoredTables,
};
use cluster_backup::progress::Meter;
use cluster_backup::restore::Target;
use tokio::time::Instant;
use tokio_postgres::{Client, Config, NoTls};

use super::rebuild::{self, emit};
use super::sandbox::with_copy;
use crate::recovery::AtTarget;
use catalog::{Family, Link, Source};
use load::Loader;

/// Overrides the settings of the database and the role.
const OPTIONS: &str = "-c default_transaction_read_only=off -c role=none -c statement_timeout=0 \
    -c idle_session_timeout=0 -c standard_conforming_strings=on";
/// The port in the configuration of every copy.
const PORT: u16 = 5432;

#[derive(clap::Args)]
pub struct Flags {
    #[command(flatten)]
    copy: rebuild::Flags,
    /// Load the tables into the primary with this connection string, which names a superuser.
    #[arg(long)]
    server: String,
    /// Restore tables of this database.
    #[arg(long)]
    dbname: String,
    /// Restore this table, written as in SQL. Repeatable.
    #[arg(long, required = true)]
    table: Vec<String>,
}

pub async fn run(mut flags: Flags) -> Result<()> {
    let mut server: Config = flags.server.parse()?;
    let live = connect(server.dbname(&flags.dbname)).await?;
    let is_standby: bool = live
        .query_one("SELECT pg_catalog.pg_is_in_recovery()", &[])
        .await?
        .get(0);
    ensure!(!is_standby, "this member is no longer the primary");
    let repository = flags.copy.repository.open(&flags.copy.unlock).await?;
    let target = crate::target(&flags.copy.target)?;
    flags.copy.only_database = vec![flags.dbname.clone()];
    // A database that was created or renamed after the backup may come from any other.
    if Box::pin(rebuild::plan(&flags.copy, &repository, &target, &[]))
        .await
        .is_err()
    {
        flags.copy.only_database.clear();
    }
    let work = async {
        Box::pin(start_copy(&flags.copy, &repository, &target)).await?;
        let mut copy = Config::new();
        copy.host_path(&flags.copy.into)
            .port(PORT)
            .dbname(&flags.dbname);
        copy.user(server.get_user().context("--server names no user")?);
        let restored = Box::pin(transfer(&flags, &copy, &server)).await?;
        emit(&RestoreMessage::Tables(restored))
    };
    with_copy(&flags.copy, Box::pin(work)).await
}

async fn connect(config: &Config) -> Result<Client> {
    let database = config.get_dbname().unwrap_or_default();
    let connected = config.clone().options(OPTIONS).connect(NoTls).await;
    let (client, connection) =
        connected.with_context(|| format!("could not connect to database {database}"))?;
    tokio::spawn(connection);
    Ok(client)
}

/// Leaves a server that accepts writes, and has no network and no locks.
async fn start_copy(copy: &rebuild::Flags, repository: &Repository, target: &Target) -> Result<()> {
    let state = rebuild::unpack(copy, repository, target, &copy.into).await?;
    let mut recovery = state.prepared.recovery(
        &copy.into,
        &copy.repository,
        &copy.unlock,
        AtTarget::Promote,
    )?;
    let (meter, mut shown) = (Meter::default(), Instant::now());
    recovery.meter = meter.clone();
    let mut progress = |at| {
        if shown.elapsed() >= PROGRESS_INTERVAL {
            shown = Instant::now();
            rebuild::report("replaying WAL", Some(at), meter.progress());
        }
    };
    recovery.run(&copy.bin_dir, &mut progress).await?;
    crate::operator::release().await;
    recovery.abort_prepared(&copy.bin_dir).await?;
    recovery.disconnect(&copy.bin_dir).await?;
    recovery.run(&copy.bin_dir, &mut drop).await
}

async fn transfer(flags: &Flags, copy: &Config, server: &Config) -> Result<RestoredTables> {
    let (source, live) = (Source(connect(copy).await?), connect(server).await?);
    let found = source.families(&flags.table).await;
    let (mut returning, mut copies) = (Vec::new(), Vec::new());
    let families = found.with_context(|| format!("database {} at the target", flags.dbname))?;
    let large_objects = source.large_objects(&families).await?;
    for family in families {
        match source.is_taken(&family, &live).await? {
            true => copies.push(family),
            false => returning.push(family),
        }
    }
    let mut result = RestoredTables {
        left_out: source.dependents(&returning, &live).await?,
        ..RestoredTables::default()
    };
    result.left_out.extend(large_objects);
    // A copy must not add rows to a parent, or keep a referenced row from being deleted.
    let omitted = source.links(&copies).await?.into_iter();
    result.left_out.extend(omitted.map(|link| {
        format!(
            "{}, because a copy is not linked to other tables",
            link.description
        )
    }));
    let links = source.links(&returning).await?;
    let mut loader = Loader::start(&flags.copy.bin_dir, server, source.encoding().await?)?;
    let suffix = jiff::Timestamp::now()
        .strftime("_restored_%Y%m%d_%H%M%S")
        .to_string();
    let sent = async {
        for (families, suffix) in [(&returning, None), (&copies, Some(suffix.as_str()))] {
            if !families.is_empty() {
                result
                    .tables
                    .extend(send(&source, copy, &mut loader, families, suffix).await?);
            }
        }
        for family in &copies {
            loader
                .send(&source.admit_owner(family, &live).await?)
                .await?;
        }
        Ok(())
    };
    let sent = sent.await;
    loader.finish(sent).await?;
    let mut is_detached = false;
    for link in links {
        if let Err(why) = add_link(&live, &link).await {
            is_detached |= link.is_to_parent;
            result.left_out.push(format!("{}: {why}", link.description));
        }
    }
    if is_detached {
        emit(&RestoreMessage::Incomplete)?;
        bail!(
            "the tables are loaded, but a parent lacks their rows. Not restored: {}",
            result.left_out.join(". Not restored: ")
        );
    }
    Ok(result)
}

/// Sends the tables, into schemas with this suffix if there is one.
async fn send(
    source: &Source,
    copy: &Config,
    loader: &mut Loader,
    families: &[Family],
    suffix: Option<&str>,
) -> Result<Vec<RestoredTable>> {
    source.unlink(families).await?;
    loader.send(&source.place(families, suffix).await?).await?;
    let (mut restored, mut tables) = (Vec::new(), Vec::new());
    for family in families {
        let counted = source.count(family).await?;
        let rows = counted.iter().map(|(_, rows)| rows).sum();
        emit(&RestoreMessage::Step(format!(
            "loading {rows} rows of {}",
            family.name
        )))?;
        restored.push(RestoredTable {
            name: family.name.clone(),
            restored_as: source.name_of(family.root).await?,
            rows,
        });
        tables.extend(counted);
    }
    loader.send_tables(copy, &tables).await?;
    Ok(restored)
}

/// Runs after the commit, so that other tables are locked only briefly. The error quotes no row.
async fn add_link(live: &Client, link: &Link) -> Result<(), String> {
    let run = async |statement: &str| {
        let script = format!("SET lock_timeout = '5s'; SET search_path = pg_catalog; {statement}");
        let done = live.batch_execute(&script).await;
        done.map_err(|error| {
            error
                .as_db_error()
                .map_or_else(|| error.to_string(), |it| it.message().to_owned())
        })
    };
    run(&link.add)
        .await
        .map_err(|why| format!("{why}; once that is fixed, run: {}", link.add))?;
    match &link.validate {
        Some(statement) => run(statement)
            .await
            .map_err(|why| format!("it exists, but is NOT VALID, because {why}")),
        None => Ok(()),
    }
}
