//! Checks, while the server runs, that this member can run the new version with its database.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster_backup::local::layout::nested_path;
use cluster_backup::storage::pgbackrest;
use cluster_core::features::upgrade::state::UpgradeFindings;
use cluster_host::disk_space;
use cluster_host::files::bytes_below;
use tokio::time::{Instant, sleep};

use super::{refusal, text};
use crate::conf::conf_file;
use crate::conf::config_files::unmanaged_auto_conf;
use crate::datadir::tablespaces;
use crate::datadir::tree::remove_tree;
use crate::parameters::unknown_name;
use crate::session::{Session, Text};
use crate::{Error, Major, Postgres, Tools, durable_file};

/// Long enough for large catalogs.
pub(super) const QUERY_LIMIT: Duration = Duration::from_secs(120);
const MAX_NAMES: usize = 5;
/// Each database is read at a different time, so one can be dropped, or use a new role, meanwhile.
const SCHEMA_ATTEMPTS: u32 = 3;
/// A disconnected subscriber or `pg_recvlogical` reconnects after 5 s, and Debezium after 10 s.
const RECONNECT_LIMIT: Duration = Duration::from_secs(12);
const RECONNECT_POLL: Duration = Duration::from_millis(200);

pub(super) const DATABASES: &str =
    "SELECT datname::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2";
const LIBRARIES: &str = "SELECT DISTINCT probin FROM pg_proc WHERE oid >= 16384 AND probin IS NOT NULL \
    AND prolang = (SELECT oid FROM pg_language WHERE lanname = 'c')";
const EXTENSIONS: &str = "SELECT extname::text, extversion FROM pg_extension";
const LOGICAL_SLOTS: &str = "SELECT slot_name::text FROM pg_replication_slots \
    WHERE slot_type = 'logical' AND NOT temporary AND NOT (active AND $1)";
const SUBSCRIPTIONS: &str = "SELECT subname::text FROM pg_subscription";
const IN_PLACE_TABLESPACES: &str = "SELECT spcname::text FROM pg_tablespace \
    WHERE pg_tablespace_location(oid) !~ '^(/|$)'";

/// What the databases contain that concerns an upgrade.
#[derive(Default)]
pub(super) struct Contents {
    pub databases: Vec<String>,
    pub libraries: BTreeSet<String>,
    /// Each extension with a version in which it is installed.
    pub extensions: BTreeSet<(String, String)>,
}

pub(super) async fn column(session: &Session, query: &str) -> Result<Vec<String>, Error> {
    let rows = session.query(QUERY_LIMIT, query, &[]).await?;
    Ok(rows.iter().map(|row| row.get::<_, Text>(0).0).collect())
}

/// `what` followed by the first names, if there are any.
pub fn listing(what: &str, names: &[String]) -> Option<String> {
    let (shown, more) = names.split_at(names.len().min(MAX_NAMES));
    let more = (!more.is_empty()).then(|| format!(" and {} more", more.len()));
    (!shown.is_empty()).then(|| format!("{what}: {}{}", shown.join(", "), more.unwrap_or_default()))
}

/// Runs `work` until it succeeds, at most `attempts` times. Applications can change the schema while
/// it is read, and the client programs report that like any other failure.
pub(super) async fn repeated<T, F: Future<Output = Result<T, Error>>>(
    attempts: u32,
    work: impl Fn() -> F,
) -> Result<T, Error> {
    for _ in 1..attempts {
        match work().await {
            Ok(result) => return Ok(result),
            Err(error) => {
                let error = cluster_host::error_chain(&error);
                tracing::info!(%error, "repeating a failed step of the upgrade check");
            }
        }
    }
    work().await
}

impl Postgres {
    /// Checks an upgrade to `to`. The source also rehearses it, and a member that `copies` its data
    /// needs the space for that. The backup `repository` must be able to store the new version.
    ///
    /// # Errors
    /// Why the upgrade would fail.
    pub async fn check_upgrade(
        &self,
        to: Major,
        is_source: bool,
        copies: bool,
        repository: Option<&str>,
    ) -> Result<UpgradeFindings, Error> {
        let new = self.tools_of(to).await?;
        self.volumes().require_replaceable().await?;
        let session = self.sessions().connect_with(QUERY_LIMIT).await?;
        self.check_directories(&session, copies).await?;
        let mut findings = UpgradeFindings::default();
        let obsolete = self.obsolete_parameters(&new).await?;
        findings.notes.extend(listing(
            "imported parameters that the new version lacks are dropped",
            &obsolete,
        ));
        if is_source {
            findings.losses = self.losses(&session).await?;
            let what = "until it is confirmed, undoing the upgrade disables these subscriptions";
            findings
                .notes
                .extend(listing(what, &column(&session, SUBSCRIPTIONS).await?));
        }
        drop(session);
        let rehearsal = || async {
            self.clear_rehearsal().await?;
            let (contents, mut findings) = (self.contents().await?, findings.clone());
            Box::pin(self.rehearse(&new, &contents, is_source, &mut findings)).await?;
            Ok(findings)
        };
        let rehearsed = repeated(SCHEMA_ATTEMPTS, rehearsal).await;
        let mut result = rehearsed.map(|rehearsed| findings = rehearsed);
        if result.is_ok() {
            result = Box::pin(self.rehearse_start(&new, &obsolete)).await;
        }
        if result.is_ok() && repository.is_some_and(pgbackrest::is_stanza_location) {
            result = Box::pin(self.check_pgbackrest(to)).await;
        }
        self.clear_rehearsal().await?;
        result.map(|()| findings)
    }

    /// A pgBackRest that is older than the server archives nothing, and `pg_wal` would fill up.
    async fn check_pgbackrest(&self, to: Major) -> Result<(), Error> {
        let (data, scratch) = (self.rehearsal_path(), self.upgrade_dir().join("pgbackrest"));
        let checked = pgbackrest::require_support(&data, &scratch).await;
        checked.map_err(|error| {
            refusal(format!(
                "install a pgBackRest that supports PostgreSQL {}: {error}",
                to.0
            ))
        })
    }

    /// Removes what a check has created.
    ///
    /// # Errors
    /// A file operation failed.
    pub async fn clear_rehearsal(&self) -> Result<(), Error> {
        let (scratch, directory) = (self.rehearsal_path(), self.upgrade_dir());
        self.stop_private_server(&scratch).await?;
        durable_file::blocking(move || remove_tree(&scratch).and_then(|()| remove_tree(&directory)))
            .await?
    }

    async fn check_directories(&self, session: &Session, copies: bool) -> Result<(), Error> {
        // `pg_upgrade` passes this path through a shell, in double quotes.
        if text(&self.upgrade_dir()).contains(['"', '$', '`', '\\', '\'']) {
            return Err(refusal(
                "pg_upgrade cannot use a state_dir that contains quotes, $ or \\",
            ));
        }
        let data = self.options().data_dir.clone();
        let homes = tablespaces::linked(&data)?;
        let mut nested = column(session, IN_PLACE_TABLESPACES).await?;
        nested.extend(
            homes
                .iter()
                .filter(|it| nested_path(it, &data).is_some())
                .map(|it| text(it)),
        );
        if let Some(why) = listing("move these tablespaces out of the data directory", &nested) {
            return Err(refusal(why));
        }
        let shortfalls = durable_file::blocking(move || {
            let parts = homes
                .into_iter()
                .chain([data.join("base")])
                .filter(|_| copies);
            let needs: Vec<_> = parts.map(|path| (bytes_below(&path), path)).collect();
            disk_space::shortfalls(needs.iter().map(|(bytes, path)| (path.as_path(), *bytes)))
        });
        let why = listing(
            "there is no space for a second copy of the data",
            &shortfalls.await?,
        );
        why.map_or(Ok(()), |why| Err(refusal(why)))
    }

    /// The imported parameters that the new version does not have.
    ///
    /// # Errors
    /// It rejects a parameter that the operator has set.
    pub(super) async fn obsolete_parameters(&self, new: &Tools) -> Result<Vec<String>, Error> {
        let (inputs, imported) = (self.config().inputs(), self.data().imported().parameters);
        let mut wanted = self.config().wanted_parameters(&inputs);
        let altered = conf_file::parse(&unmanaged_auto_conf(&self.options().data_dir)?);
        wanted.extend(altered.clone());
        let _lock = self.inner.validating.lock().await;
        let mut problems = new.parser_errors(&wanted).await?;
        let own = [
            &inputs.parameters,
            &inputs.member_parameters,
            &self.options().parameters,
            &altered,
        ];
        let is_obsolete = |name: &String| {
            imported.contains_key(name) && !own.iter().any(|it| it.contains_key(name))
        };
        let unknown = problems.iter().filter_map(|problem| unknown_name(problem));
        let obsolete: Vec<String> = unknown.filter(is_obsolete).collect();
        if !obsolete.is_empty() {
            wanted.retain(|name, _| !obsolete.contains(name));
            problems = new.parser_errors(&wanted).await?;
        }
        let what = "change or remove the parameters that the new version rejects";
        listing(what, &problems).map_or(Ok(obsolete), |why| Err(refusal(why)))
    }

    async fn contents(&self) -> Result<Contents, Error> {
        let session = self.sessions().connect_with(QUERY_LIMIT).await?;
        let mut contents = Contents {
            databases: column(&session, DATABASES).await?,
            ..Contents::default()
        };
        for database in &contents.databases {
            let session = self.sessions().connect_to(database, QUERY_LIMIT).await?;
            contents
                .libraries
                .extend(column(&session, LIBRARIES).await?);
            let rows = session.query(QUERY_LIMIT, EXTENSIONS, &[]).await?;
            contents
                .extensions
                .extend(rows.iter().map(|row| (row.get(0), row.get(1))));
        }
        Ok(contents)
    }

    async fn losses(&self, session: &Session) -> Result<Vec<String>, Error> {
        let migrates = self.major().upgrades_logical_replication();
        let deadline = Instant::now() + RECONNECT_LIMIT;
        let slots: Vec<String> = loop {
            let rows = session
                .query(QUERY_LIMIT, LOGICAL_SLOTS, &[&migrates])
                .await?;
            if rows.is_empty() || !migrates || Instant::now() > deadline {
                break rows.iter().map(|row| row.get(0)).collect();
            }
            sleep(RECONNECT_POLL).await;
        };
        let mut losses = Vec::new();
        if migrates {
            let what = "a logical slot is kept only if its consumer has read all changes; start the \
                        consumers of these slots, or drop them";
            return listing(what, &slots).map_or(Ok(losses), |why| Err(refusal(why)));
        }
        losses.extend(listing("logical slots are lost", &slots));
        let what = "subscriptions are disabled, and forget the state of their tables";
        losses.extend(listing(what, &column(session, SUBSCRIPTIONS).await?));
        Ok(losses)
    }
}
