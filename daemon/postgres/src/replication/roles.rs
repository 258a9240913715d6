//! Creates the roles that a cluster needs and grants their privileges.
//!
//! Passwords never appear in SQL, where they could be logged: a SCRAM verifier is computed here and
//! sent instead.

use std::sync::Arc;

use postgres_protocol::password::scram_sha_256;

use crate::conf::conninfo::{PASSFILE, passfile, quote_identifier, quote_literal};
use crate::databases::MAINTENANCE;
use crate::options::Role;
use crate::session::Session;
use crate::{Binaries, Error, PostgresOptions, Secret, Sessions, StateDir, limits};

/// Settings that the members' roles copy from the daemon's session. A role's default overrides
/// those of the database and the cluster, even for superuser-only settings.
const ROLE_SETTINGS: [&str; 2] = ["default_transaction_isolation", "search_path"];

/// Replaces the users' session libraries with one that is always installed. An empty list would make
/// `pg_dumpall` write invalid SQL, and so break `pg_upgrade`.
const SESSION_LIBRARIES: &str = "session_preload_libraries=plpgsql";

/// Whether both roles ($1, $2) exist and one lacks a privilege, a function ($3) or a setting ($4, $5).
const NEEDS_PRIVILEGES: &str = "\
SELECT count(*) = 2 AND NOT bool_and(r.rolconnlimit = -1 \
  AND has_database_privilege(r.oid, current_database(), 'CONNECT') \
  AND (r.rolname <> $2 OR (SELECT bool_and(has_function_privilege(r.oid, f, 'EXECUTE')) \
    FROM unnest($3::text[]) f)) \
  AND $5::text = ANY (coalesce(r.rolconfig, '{}')) \
  AND coalesce(r.rolconfig, '{}') @> ARRAY(SELECT s || '=' || current_setting(s) FROM unnest($4::text[]) s)) \
FROM pg_roles r WHERE r.rolname = $1 OR r.rolname = $2";

/// The row versions of the roles and of the current database.
const FINGERPRINT: &str = "\
SELECT concat(ARRAY(SELECT xmin::text FROM pg_authid WHERE rolname = $1 OR rolname = $2 ORDER BY oid), \
  (SELECT xmin FROM pg_database WHERE datname = current_database()))";

/// Functions `pg_rewind` reads a running source with. Source: PostgreSQL documentation, pg_rewind.
const REWIND_FUNCTIONS: [&str; 4] = [
    "pg_catalog.pg_ls_dir(text, boolean, boolean)",
    "pg_catalog.pg_stat_file(text, boolean)",
    "pg_catalog.pg_read_binary_file(text)",
    "pg_catalog.pg_read_binary_file(text, bigint, bigint, boolean)",
];

/// Maintains the roles of the members and of the application.
#[derive(Clone)]
pub struct Roles {
    pub(crate) options: Arc<PostgresOptions>,
    binaries: Binaries,
    pub(crate) state_dir: StateDir,
    pub(crate) sessions: Sessions,
    /// Serializes role changes: PostgreSQL rejects concurrent updates of a catalog row.
    pub(crate) lock: Arc<tokio::sync::Mutex<()>>,
}

impl Roles {
    pub(crate) fn new(
        options: &Arc<PostgresOptions>,
        binaries: &Binaries,
        state_dir: &StateDir,
        sessions: &Sessions,
    ) -> Self {
        Self {
            options: Arc::clone(options),
            binaries: binaries.clone(),
            state_dir: state_dir.clone(),
            sessions: sessions.clone(),
            lock: Arc::default(),
        }
    }

    /// Creates or updates the replication and rewind roles, and creates the application's role and
    /// database. In restored or adopted data, an existing application role keeps its password.
    /// Idempotent.
    pub async fn create(&self) -> Result<(), Error> {
        let limit = limits::STATEMENT;
        let session = self.sessions.connect().await?;
        let statements = self.member_roles(&session).await? + &self.mark_steps_pending_sql()?;
        session.batch(limit, &statements).await?;
        let Some(app) = &self.options.app else {
            return Ok(());
        };
        if !role_exists(&session, &app.owner).await? {
            let statement = self.role_statement(&session, &app.owner, "LOGIN").await?;
            session.batch(limit, &statement).await?;
        }
        let existing = session
            .query(
                limit,
                "SELECT 1 FROM pg_database WHERE datname = $1",
                &[&app.database],
            )
            .await?;
        if existing.is_empty() {
            let statement = format!(
                "CREATE DATABASE {} OWNER {}",
                quote_identifier(&app.database),
                quote_identifier(&app.owner.name)
            );
            // Copying a template may take long on a slow disk.
            let limit = std::time::Duration::from_secs(60);
            self.sessions
                .connect_with(limit)
                .await?
                .batch(limit, &statement)
                .await?;
        }
        Ok(())
    }

    /// Gives the replication and rewind roles their configured passwords and their attributes,
    /// creating them if necessary. Established connections are not affected.
    ///
    /// # Errors
    /// The server refused; nothing was changed.
    pub async fn apply(&self) -> Result<(), Error> {
        let _lock = self.lock.lock().await;
        let session = self.sessions.new_or_shared().await?;
        let statements = self.member_roles(&session).await?;
        session.batch(limits::STATEMENT, &statements).await
    }

    /// Makes this member use `password` for a role. It does not alter the role.
    ///
    /// # Errors
    /// The passfile cannot be written.
    pub fn use_password(&self, role: &str, password: &Secret) -> Result<(), Error> {
        let rotated = &self.options.rotated;
        let _passfile = rotated.writing.lock();
        rotated
            .by_role
            .lock()
            .insert(role.to_owned(), password.clone());
        self.state_dir
            .replace(PASSFILE, passfile(&self.options).as_bytes())
    }

    /// Changes the password of a role. Established connections are not affected.
    ///
    /// # Errors
    /// The role does not exist, or the server is not a working primary.
    pub async fn set_password(&self, role: &str, password: &Secret) -> Result<(), Error> {
        let _lock = self.lock.lock().await;
        let session = self.sessions.new_or_shared().await?;
        let verifier = quote_literal(&scram_sha_256(password.expose().as_bytes()));
        let statement = format!(
            "SET LOCAL log_min_error_statement = panic; ALTER ROLE {} PASSWORD {verifier};",
            quote_identifier(role)
        );
        session.batch(limits::STATEMENT, &statement).await
    }

    /// Restores the privileges and settings of both roles if any is missing.
    ///
    /// # Errors
    /// The server refused; nothing was changed.
    pub async fn restore_privileges(&self) -> Result<(), Error> {
        let _lock = self.lock.lock().await;
        let session = self.sessions.shared().await?;
        if !MAINTENANCE.contains(&session.database()) {
            return Ok(());
        }
        let (options, limit) = (&self.options, limits::STATEMENT);
        let (replication, rewind) = (&options.replication.name, &options.rewind.name);
        let (functions, settings) = (&REWIND_FUNCTIONS[..], self.role_settings());
        let row = session
            .query_one(
                limit,
                NEEDS_PRIVILEGES,
                &[
                    replication,
                    rewind,
                    &functions,
                    &settings,
                    &SESSION_LIBRARIES,
                ],
            )
            .await?;
        if row.get(0) {
            session.batch(limit, &self.privileges(&session)).await?;
            tracing::info!("restored the privileges of the replication and rewind roles");
        }
        Ok(())
    }

    /// A value that changes when one of the two roles or their database is altered.
    ///
    /// # Errors
    /// The server does not respond.
    pub async fn fingerprint(&self) -> Result<String, Error> {
        let (options, limit) = (&self.options, limits::STATEMENT);
        let (replication, rewind) = (&options.replication.name, &options.rewind.name);
        Ok(self
            .sessions
            .query_one(limit, FINGERPRINT, &[replication, rewind])
            .await?
            .get(0))
    }

    async fn member_roles(&self, session: &Session) -> Result<String, Error> {
        let options = &self.options;
        let login = "LOGIN VALID UNTIL 'infinity'";
        let replication = format!("{login} REPLICATION");
        let mut text = self
            .role_statement(session, &options.replication, &replication)
            .await?;
        if options.rewind.name != options.replication.name {
            text += &self.role_statement(session, &options.rewind, login).await?;
        }
        Ok(text + &self.privileges(session))
    }

    fn role_settings(&self) -> Vec<&'static str> {
        let newer = self
            .binaries
            .major()
            .session_overrides()
            .map(|(name, _)| name);
        ROLE_SETTINGS.into_iter().chain(newer).collect()
    }

    /// Statements that shield a quoted role from the defaults of the cluster and its databases.
    pub(crate) fn isolate(&self, role: &str) -> String {
        let mut text = format!(
            "ALTER ROLE {role} CONNECTION LIMIT -1; ALTER ROLE {role} SET {SESSION_LIBRARIES}; \
             ALTER ROLE {role} RESET local_preload_libraries;"
        );
        for name in self.role_settings() {
            text += &format!("ALTER ROLE {role} SET {name} FROM CURRENT;");
        }
        text
    }

    fn privileges(&self, session: &Session) -> String {
        let replication = quote_identifier(&self.options.replication.name);
        let rewind = quote_identifier(&self.options.rewind.name);
        // Keeps users' DDL event triggers from rejecting the grants.
        let mut text = String::from("SET LOCAL session_replication_role = replica;");
        for role in [&replication, &rewind] {
            text += &self.isolate(role);
        }
        if self.binaries.major().has_reserved_connections() {
            text += &format!("GRANT pg_use_reserved_connections TO {replication}, {rewind};");
        }
        // A grant in a template would be copied into users' databases.
        if MAINTENANCE.contains(&session.database()) {
            let database = quote_identifier(session.database());
            text += &format!("GRANT CONNECT ON DATABASE {database} TO {replication}, {rewind};");
            for function in REWIND_FUNCTIONS {
                text += &format!("GRANT EXECUTE ON FUNCTION {function} TO {rewind};");
            }
        }
        text
    }

    /// Statements that create or alter a role. The verifier is not logged if they fail.
    pub(crate) async fn role_statement(
        &self,
        session: &Session,
        role: &Role,
        attributes: &str,
    ) -> Result<String, Error> {
        let exists = role_exists(session, role).await?;
        let verb = if exists { "ALTER" } else { "CREATE" };
        let name = quote_identifier(&role.name);
        let password = self.options.rotated.of(role);
        let verifier = quote_literal(&scram_sha_256(password.expose().as_bytes()));
        Ok(format!(
            "SET LOCAL log_min_error_statement = panic; \
             {verb} ROLE {name} {attributes} PASSWORD {verifier};"
        ))
    }
}

async fn role_exists(session: &Session, role: &Role) -> Result<bool, Error> {
    let query = "SELECT FROM pg_roles WHERE rolname = $1::text::name";
    let rows = session
        .query(limits::STATEMENT, query, &[&role.name])
        .await?;
    Ok(!rows.is_empty())
}
