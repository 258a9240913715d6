//! Tests that this server can use the directories, locales, collations and libraries that its databases need.
//!
//! Each database is inspected once in a short session, and again if it may have changed. Each
//! dependency is tested in one database, and again while it fails or when the host's files change.

mod catalog;
mod files;
mod order;
mod usability;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cluster_core::base::collations::{Collations, Mismatch, SortOrders};
use cluster_core::features::status::host::DependencyIndex;
use tokio::time::Instant;

use crate::session::Text;
use crate::yielding::{RAW_DATABASE_NAME, TESTABLE_DATABASES};
use crate::{ConfigFiles, Error, Sessions, limits};
use catalog::Dependency;
use files::{LibraryPath, Stamps};
use usability::Test;

/// DROP DATABASE and CREATE DATABASE wait five seconds for other sessions to leave.
const SESSION_LIMIT: Duration = Duration::from_secs(3);
/// One pass inspects a third of the databases if they may have changed, but within these limits.
const CHANGED_PER_PASS: (usize, usize) = (10, 50);
/// How often all tests are repeated, for changes that the watched files do not show.
const RETEST_INTERVAL: Duration = Duration::from_secs(120);
/// A standby has no statistics of writes. Without an index, it trusts an inspection for this long.
const STANDBY_INTERVAL: Duration = Duration::from_secs(15);
/// A database that cannot be inspected for this long is reported.
const ERROR_GRACE: Duration = Duration::from_secs(15);

#[derive(Default)]
struct Database {
    name: String,
    locale: String,
    /// Its count of changed rows, and that count before the latest inspection.
    writes: (i64, i64),
    inspected_at: Option<Instant>,
    /// Whether it may have changed unnoticed, because that count starts again with a new primary.
    is_outdated: bool,
    uses: BTreeSet<Dependency>,
    /// The locale and the recorded version of each collation in use, by its SQL name.
    recorded: BTreeMap<String, (String, String)>,
    /// Since when inspections fail, and why.
    error: Option<(Instant, String)>,
}

/// What the databases need from this host, and whether it works.
pub struct Dependencies {
    sessions: Sessions,
    is_primary: bool,
    databases: BTreeMap<u32, Database>,
    /// The databases whose directory is missing or unreadable, and the errors.
    inaccessible: BTreeMap<u32, String>,
    /// The libraries of settings and slots.
    shared: BTreeSet<Dependency>,
    tests: BTreeMap<Dependency, Test>,
    path: LibraryPath,
    stamps: Stamps,
    tested_at: Option<Instant>,
    rotated_at: Instant,
}

impl ConfigFiles {
    /// The libraries that this server is to preload, including those that are not installed.
    pub fn preloaded_libraries(&self) -> BTreeSet<String> {
        let inputs = self.inputs();
        let mut all = self.libraries_in_use(&inputs);
        all.extend(inputs.libraries().into_iter().flatten().map(str::to_owned));
        all
    }

    /// The libraries that this server preloads beyond those that the settings give every member.
    pub fn own_libraries(&self) -> BTreeSet<String> {
        let inputs = self.inputs();
        let mut all = self.libraries_in_use(&inputs);
        for name in cluster_core::features::settings::libraries::listed(&inputs.parameters) {
            all.remove(name);
        }
        all
    }

    fn libraries_in_use(&self, inputs: &crate::ConfigInputs) -> BTreeSet<String> {
        let parameters = self.user_parameters(inputs);
        let lists = parameters
            .iter()
            .filter(|(name, _)| name.ends_with("_preload_libraries"));
        lists
            .flat_map(|(name, list)| catalog::libraries(name, list))
            .collect()
    }
}

impl Dependencies {
    /// Starts without any results.
    pub fn new(sessions: &Sessions) -> Self {
        Dependencies {
            sessions: sessions.clone(),
            is_primary: false,
            databases: BTreeMap::new(),
            inaccessible: BTreeMap::new(),
            shared: BTreeSet::new(),
            tests: BTreeMap::new(),
            path: LibraryPath::default(),
            stamps: Stamps::new(),
            tested_at: None,
            rotated_at: Instant::now(),
        }
    }

    /// Repeats all tests in the next pass, because the server has started or changed its role.
    pub fn server_changed(&mut self, is_primary: bool) {
        (self.is_primary, self.tested_at) = (is_primary, None);
        for test in self.tests.values_mut() {
            test.is_compared = false;
        }
        for database in self.databases.values_mut() {
            database.is_outdated = is_primary;
        }
    }

    /// Runs one pass. `libraries` are needed in addition to those that the catalogs name.
    ///
    /// # Errors
    /// The server does not respond. The earlier results remain.
    pub async fn refresh(
        &mut self,
        libraries: BTreeSet<String>,
        of_primary: Option<&DependencyIndex>,
    ) -> Result<(), Error> {
        self.list(libraries).await?;
        self.expire_tests().await?;
        let mut due = self.possibly_changed(of_primary.is_some());
        // Only a failed login counts, because a database may just have been moved or dropped.
        due.extend(self.inaccessible.keys());
        let mut done = BTreeSet::new();
        // An inspection can make another database the first that has a dependency.
        loop {
            due.extend(self.unverified());
            if let Some(theirs) = of_primary {
                due.extend(
                    self.index()
                        .symmetric_difference(theirs)
                        .map(|(_, oid)| *oid),
                );
            }
            due.retain(|oid| self.databases.contains_key(oid) && done.insert(*oid));
            if due.is_empty() {
                return Ok(());
            }
            let locked = self
                .sessions
                .query(limits::STATEMENT, catalog::LOCKED, &[])
                .await?;
            let locked: BTreeSet<u32> = locked.iter().map(|row| row.get(0)).collect();
            for oid in std::mem::take(&mut due) {
                let result = if locked.contains(&oid) || locked.contains(&0) {
                    Err(Error::LoginBlocked)
                } else {
                    let inspection = tokio::time::timeout(
                        SESSION_LIMIT + self.sessions.login_time(),
                        Box::pin(self.inspect(oid)),
                    );
                    let inspection = inspection.await;
                    if inspection.is_err() {
                        // Logins may have become slow, which only one that completes can show.
                        let _ = Box::pin(self.sessions.connect()).await;
                    }
                    inspection.unwrap_or(Err(Error::SqlTimedOut {
                        limit: SESSION_LIMIT,
                    }))
                };
                let database = self.databases.entry(oid).or_default();
                let since = database
                    .error
                    .take()
                    .map_or_else(Instant::now, |(since, _)| since);
                let why = match (result, self.inaccessible.get(&oid)) {
                    (Ok(()), _) => None,
                    (Err(error), Some(why)) if !matches!(error, Error::LoginBlocked) => {
                        Some(why.clone())
                    }
                    // Locks and a lack of connection slots cast no doubt on earlier results.
                    (Err(error), _) if database.inspected_at.is_some() && error.is_refusal() => {
                        None
                    }
                    (Err(error), _) => Some(error.short_message()),
                };
                database.error = why.map(|why| (since, why));
            }
        }
    }

    /// What this host lacks. `None` if nothing is known to fail, but a database is not inspected yet.
    pub fn problems(&self) -> Option<Vec<String>> {
        let mut problems = Vec::new();
        let users = self.first_users();
        for (dependency, test) in &self.tests {
            let user = match users.get(dependency) {
                Some(oid) => format!("database {}", self.databases[oid].name),
                None if self.shared.contains(dependency) => {
                    "a preload setting or logical slot".to_owned()
                }
                None => continue,
            };
            problems.extend(
                test.failure
                    .iter()
                    .map(|why| format!("{user} needs {dependency}: {why}")),
            );
        }
        let is_complete = self
            .databases
            .values()
            .all(|database| database.inspected_at.is_some());
        (is_complete || !problems.is_empty() || !self.uninspected().is_empty()).then_some(problems)
    }

    /// The databases that have not allowed an inspection for a while, with the errors.
    pub fn uninspected(&self) -> Vec<String> {
        let failed = self
            .databases
            .values()
            .filter_map(|it| Some((&it.name, it.error.as_ref()?)));
        let lasting = failed.filter(|(_, (since, _))| since.elapsed() > ERROR_GRACE);
        lasting
            .map(|(name, (_, why))| format!("could not inspect database {name}: {why}"))
            .collect()
    }

    /// The versions of the collations in use, if any has one.
    pub fn collations(&self) -> Option<Collations> {
        let versions = self
            .tests
            .iter()
            .filter_map(|(dependency, test)| match dependency {
                Dependency::Collation(name) => Some((name.clone(), test.version.clone()?)),
                Dependency::Locale(_) | Dependency::Library(_) => None,
            });
        Some(Collations(versions.collect())).filter(|found| !found.0.is_empty())
    }

    /// How the locales and collations in use sort.
    pub fn sort_orders(&self) -> SortOrders {
        let orders = self.tests.iter().filter_map(|(dependency, test)| {
            let order = test.order.as_ref()?;
            let name = format!("{dependency} ({})", order.conditions);
            Some((name, order.fingerprint.clone()))
        });
        orders.collect()
    }

    /// The collations whose version on this host is not the recorded one, and whether all were compared.
    pub fn mismatches(&self) -> (Vec<Mismatch>, bool) {
        let (mut found, mut is_complete) = (Vec::new(), true);
        for database in self.databases.values() {
            let default = self.tests.get(&Dependency::Locale(database.locale.clone()));
            is_complete &= default.is_some_and(|test| test.is_compared);
            is_complete &= database.inspected_at.is_some() && !database.is_outdated;
            for (collation, (locale, recorded)) in &database.recorded {
                let test = self.tests.get(&Dependency::Collation(locale.clone()));
                is_complete &= test.is_some_and(|test| test.is_compared);
                let actual = test.and_then(|test| test.version.as_ref());
                found.extend(actual.filter(|it| *it != recorded).map(|actual| Mismatch {
                    database: database.name.clone(),
                    collation: Some(collation.clone()),
                    locale: locale.clone(),
                    recorded: recorded.clone(),
                    actual: actual.clone(),
                }));
            }
        }
        (found, is_complete)
    }

    /// The list that a primary shares with its standbys. It also shows them a `REFRESH VERSION`.
    pub fn index(&self) -> DependencyIndex {
        let users = self.first_users().into_iter();
        let mut users = BTreeMap::from_iter(users.map(|(used, oid)| (used.to_string(), oid)));
        for (oid, database) in &self.databases {
            for (locale, version) in database.recorded.values() {
                users.entry(format!("{locale} {version}")).or_insert(*oid);
            }
        }
        let checksum = |(text, oid): (String, u32)| (crc32c::crc32c(text.as_bytes()), oid);
        users.into_iter().map(checksum).collect()
    }

    fn first_users(&self) -> BTreeMap<Dependency, u32> {
        let mut users = BTreeMap::new();
        for (oid, database) in self.databases.iter().rev() {
            users.insert(Dependency::Locale(database.locale.clone()), *oid);
            users.extend(database.uses.iter().map(|used| (used.clone(), *oid)));
        }
        users
    }

    async fn list(&mut self, mut libraries: BTreeSet<String>) -> Result<(), Error> {
        // Before PostgreSQL 15, reading statistics can wait for the collector for ten seconds.
        let session = if self.is_primary && self.sessions.binaries.major().0 < 15 {
            Arc::new(self.sessions.connect().await?)
        } else {
            self.sessions.shared().await?
        };
        let query = format!(
            "SELECT {RAW_DATABASE_NAME}, {} {TESTABLE_DATABASES}",
            catalog::DATABASES
        );
        let rows = session.query(limits::STATEMENT, &query, &[]).await?;
        let mut known = std::mem::take(&mut self.databases);
        let mut directories = Vec::new();
        for row in rows {
            // Our client library cannot log in to a database whose name is not UTF-8.
            if let Ok(name) = String::from_utf8(row.get(0)) {
                let oid: u32 = row.get("oid");
                let mut database = known.remove(&oid).unwrap_or_default();
                database.name = name;
                database.locale = row.get::<_, Text>("locale").0;
                database.writes.0 = row.get("writes");
                self.databases.insert(oid, database);
                let directory: &str = row.get("directory");
                directories.push((oid, self.sessions.options.data_dir.join(directory)));
            }
        }
        self.inaccessible = files::inaccessible(directories).await?;
        for row in session
            .query(limits::STATEMENT, catalog::SHARED_LIBRARIES, &[])
            .await?
        {
            if let Some((name, list)) = row.get::<_, Text>(0).0.split_once('=') {
                libraries.extend(catalog::libraries(name, list));
            }
        }
        self.shared = libraries.into_iter().map(Dependency::Library).collect();
        Ok(())
    }

    async fn expire_tests(&mut self) -> Result<(), Error> {
        let is_old = self
            .tested_at
            .is_none_or(|at| at.elapsed() > RETEST_INTERVAL);
        if is_old {
            let row = self
                .sessions
                .query_one(limits::STATEMENT, catalog::LIBRARY_PATH, &[])
                .await?;
            self.path = LibraryPath {
                libdir: row.get::<_, Text>(0).0,
                search: row.get::<_, Text>(1).0,
            };
            self.tested_at = Some(Instant::now());
        }
        let users = self.first_users();
        self.tests.retain(|dependency, _| {
            users.contains_key(dependency) || self.shared.contains(dependency)
        });
        let libraries: Vec<&str> = self
            .tests
            .keys()
            .filter_map(|dependency| match dependency {
                Dependency::Library(name) => Some(name.as_str()),
                Dependency::Locale(_) | Dependency::Collation(_) => None,
            })
            .collect();
        let stamps = self.path.stamps(libraries).await;
        let has_changed = stamps != self.stamps;
        self.stamps = stamps;
        for test in self.tests.values_mut() {
            if has_changed {
                test.lost_sessions = 0;
            }
            test.is_current &= !(is_old || has_changed || test.failure.is_some());
        }
        Ok(())
    }

    /// The databases whose catalogs may have changed, preferring those that have waited longest.
    fn possibly_changed(&mut self, has_index: bool) -> BTreeSet<u32> {
        let mut all: Vec<_> = self
            .databases
            .iter()
            .filter(|(_, database)| database.inspected_at.is_some())
            .collect();
        all.sort_by_key(|(_, database)| database.inspected_at);
        let next = all
            .first()
            .filter(|_| self.rotated_at.elapsed() > RETEST_INTERVAL);
        if next.is_some() {
            self.rotated_at = Instant::now();
        }
        let is_blind = !self.is_primary && !has_index;
        let changed = all.iter().filter(|(_, database)| {
            let age = database.inspected_at.map(|at| at.elapsed());
            database.is_outdated
                || database.writes.0 != database.writes.1
                || is_blind && age > Some(STANDBY_INTERVAL)
        });
        let (least, most) = CHANGED_PER_PASS;
        changed
            .take(all.len().div_ceil(3).clamp(least, most))
            .chain(next)
            .map(|(oid, _)| **oid)
            .collect()
    }

    /// The databases that lack an inspection, and those in which a test is due.
    fn unverified(&self) -> BTreeSet<u32> {
        let is_due = |dependency: &Dependency| {
            self.tests
                .get(dependency)
                .is_none_or(|test| !test.is_current)
        };
        let users = self.first_users().into_iter();
        let mut due: BTreeSet<u32> = users
            .filter(|(used, _)| is_due(used))
            .map(|(_, oid)| oid)
            .collect();
        let mut has_shared_tests = self.shared.iter().any(is_due);
        for (oid, database) in &self.databases {
            let login = self.tests.get(&Dependency::Locale(database.locale.clone()));
            if login.is_none_or(|test| test.failure.is_none())
                && (database.inspected_at.is_none()
                    || database.error.is_some()
                    || std::mem::take(&mut has_shared_tests))
            {
                due.insert(*oid);
            }
        }
        due
    }

    /// Logs in to a database, reads what it uses, and runs the tests that are due.
    async fn inspect(&mut self, oid: u32) -> Result<(), Error> {
        let database = self.databases.entry(oid).or_default();
        let login = self
            .sessions
            .connect_to(&database.name, SESSION_LIMIT)
            .await;
        let test = self
            .tests
            .entry(Dependency::Locale(database.locale.clone()))
            .or_default();
        let is_due = !test.is_current;
        let session = test.record(login)?;
        if is_due {
            let has_version = self.sessions.binaries.major().reports_collation_versions();
            test.sort_samples(session.as_ref().filter(|_| has_version), None)
                .await?;
        }
        let Some(session) = session else {
            return Ok(());
        };
        let (mut uses, mut recorded) = (BTreeMap::new(), BTreeMap::new());
        for row in session.query(SESSION_LIMIT, catalog::USED, &[]).await? {
            let text = |index: usize| row.get::<_, Option<Text>>(index).map(|it| it.0);
            let name = row.get::<_, Text>(0).0;
            let Some(sql_name) = text(1) else {
                uses.insert(Dependency::Library(name), String::new());
                continue;
            };
            recorded.extend(text(2).map(|version| (sql_name.clone(), (name.clone(), version))));
            uses.insert(Dependency::Collation(name), sql_name);
        }
        (database.uses, database.recorded) = (uses.keys().cloned().collect(), recorded);
        for dependency in uses.keys().chain(&self.shared) {
            let test = self.tests.entry(dependency.clone()).or_default();
            match dependency {
                _ if test.is_current => {}
                Dependency::Locale(_) => {}
                Dependency::Collation(_) => test.compare(&session, &uses[dependency]).await?,
                // Loading runs the library's code, which is not worth any risk to a primary.
                Dependency::Library(name) => {
                    if self.is_primary && test.failure.is_none() && self.path.has(name).await {
                        test.is_current = true;
                    } else {
                        test.load(&session, name).await?;
                    }
                }
            }
        }
        database.is_outdated = false;
        (database.inspected_at, database.writes.1) = (Some(Instant::now()), database.writes.0);
        Ok(())
    }
}
