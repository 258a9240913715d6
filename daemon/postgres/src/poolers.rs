//! What the endpoint needs in the database: roles and a function with which poolers look up SCRAM
//! secrets, the transactions and sessions that a planned stop ends, and the sessions of lost clients.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::conf::conninfo::quote_identifier;
use crate::databases::MAINTENANCE;
use crate::options::Role;
use crate::session::Text;
use crate::{Error, Roles, Sessions, limits};

/// The name of the schema, and of the role whose members may call its function.
pub const ENDPOINT_GROUP: &str = "clusterd_endpoint";

/// Default privileges could let others call the function, so it also checks the caller.
const CREATE_FUNCTION: &str = "\
DROP SCHEMA IF EXISTS clusterd_endpoint CASCADE; \
CREATE SCHEMA clusterd_endpoint; \
CREATE FUNCTION clusterd_endpoint.login(text) RETURNS TABLE (name text, secret text) \
  LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$ \
  SELECT rolname::text, rolpassword FROM pg_authid \
  WHERE rolname = $1::name AND rolcanlogin AND NOT rolsuper AND NOT rolreplication \
    AND coalesce(rolvaliduntil > now(), true) AND starts_with(rolpassword, 'SCRAM-SHA-256$') \
    AND pg_has_role(session_user, 'clusterd_endpoint', 'MEMBER') $$; \
REVOKE ALL ON FUNCTION clusterd_endpoint.login(text) FROM PUBLIC;";

const GRANT: &str = "\
GRANT USAGE ON SCHEMA clusterd_endpoint TO clusterd_endpoint; \
GRANT EXECUTE ON FUNCTION clusterd_endpoint.login(text) TO clusterd_endpoint;";

/// Whether the group exists, the function is a superuser's, the group may use it, and the schema exists.
/// Then the login roles, and those of them that work.
const INSPECT: &str = "\
SELECT g.oid IS NOT NULL, p.oid IS NOT NULL, \
  coalesce(has_schema_privilege(g.oid, n.oid, 'USAGE') AND has_function_privilege(g.oid, p.oid, 'EXECUTE') \
    AND has_database_privilege(g.oid, current_database(), 'CONNECT'), false), n.oid IS NOT NULL, \
  ARRAY(SELECT rolname::text FROM pg_roles WHERE rolname ~ '^clusterd_endpoint_[0-9a-f]{8}$'), \
  ARRAY(SELECT r.rolname::text FROM pg_authid r JOIN pg_auth_members m ON m.member = r.oid \
    WHERE m.roleid = g.oid AND r.rolcanlogin AND r.rolpassword IS NOT NULL) \
FROM (SELECT) one LEFT JOIN pg_roles g ON g.rolname = 'clusterd_endpoint' \
  LEFT JOIN pg_namespace n ON n.nspname = 'clusterd_endpoint' \
  LEFT JOIN pg_proc p ON p.pronamespace = n.oid AND p.proname = 'login' \
    AND (SELECT bool_and(rolsuper) FROM pg_roles WHERE oid IN (n.nspowner, p.proowner))";

const OPEN_TRANSACTIONS: &str = "\
SELECT pid, usename::text, datname::text, extract(epoch FROM clock_timestamp() - xact_start)::float8 \
FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid() AND usename IS NOT NULL \
  AND xact_start <= clock_timestamp() - make_interval(secs => $1) ORDER BY xact_start";

/// Returns a row for each session, so that the caller sees when all are gone.
const TERMINATE_IDLE: &str = "\
SELECT CASE WHEN xact_start IS NULL AND state IS DISTINCT FROM 'active' THEN pg_terminate_backend(pid) END \
FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid = ANY($1::int8[]) AND pid <> pg_backend_pid()";

const DEFAULTS_HASH: &str = "\
SELECT hashtext(concat(current_setting('TimeZone'), current_setting('DateStyle'), \
  string_agg(s::text, '' ORDER BY setdatabase, setrole))) FROM pg_db_role_setting s";

/// Ending a wait for a standby would make its commit visible. An operator's own timeout has precedence
/// for a single client, but would never expire for a frozen host.
const TERMINATE_LOST: &str = "\
SELECT pid, pg_terminate_backend(pid) FROM pg_stat_activity \
WHERE backend_type = 'client backend' AND wait_event IS DISTINCT FROM 'SyncRep' \
  AND (client_addr = ANY($2) OR host(client_addr) || ' ' || client_port = ANY($1) \
    AND (SELECT reset_val = '0' FROM pg_settings WHERE name = 'tcp_user_timeout'))";

/// A client's open transaction.
#[derive(Clone, Debug)]
pub struct OpenTransaction {
    /// The backend's process ID.
    pub pid: u32,
    user: String,
    database: String,
    seconds: f64,
}

impl fmt::Display for OpenTransaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (pid, user, database, seconds) = (self.pid, &self.user, &self.database, self.seconds);
        write!(
            f,
            "PID {pid} of role {user} in database {database}, open for {seconds:.0} s"
        )
    }
}

impl Sessions {
    /// A hash of the settings that new sessions start with.
    ///
    /// # Errors
    /// The server does not respond.
    pub async fn defaults_hash(&self) -> Result<i32, Error> {
        Ok(self
            .query_one(limits::STATEMENT, DEFAULTS_HASH, &[])
            .await?
            .get(0))
    }

    /// Terminates the sessions of these clients and all from these hosts, and returns their process IDs.
    ///
    /// # Errors
    /// The server does not respond.
    pub async fn terminate_lost(
        &self,
        clients: &[SocketAddr],
        hosts: &[IpAddr],
    ) -> Result<Vec<i32>, Error> {
        let clients = Vec::from_iter(
            clients
                .iter()
                .map(|it| format!("{} {}", it.ip(), it.port())),
        );
        let rows = self
            .query(limits::STATEMENT, TERMINATE_LOST, &[&clients, &hosts])
            .await?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }

    /// Terminates those of these sessions that are outside a transaction. Returns whether any of the
    /// sessions still existed.
    ///
    /// # Errors
    /// The server does not respond.
    pub async fn terminate_idle(&self, pids: &[u32]) -> Result<bool, Error> {
        let pids = Vec::from_iter(pids.iter().copied().map(i64::from));
        let rows = self
            .query(limits::STATEMENT, TERMINATE_IDLE, &[&pids])
            .await?;
        Ok(!rows.is_empty())
    }

    /// The clients' transactions of at least this age, the oldest first.
    ///
    /// # Errors
    /// The server does not respond.
    pub async fn open_transactions(&self, age: Duration) -> Result<Vec<OpenTransaction>, Error> {
        let rows = self
            .query(limits::STATEMENT, OPEN_TRANSACTIONS, &[&age.as_secs_f64()])
            .await?;
        let text = |row: &tokio_postgres::Row, index: usize| {
            row.get::<_, Option<Text>>(index)
                .map(|it| it.0)
                .unwrap_or_default()
        };
        let all = rows.iter().map(|row| OpenTransaction {
            pid: row.get::<_, i32>(0).unsigned_abs(),
            user: text(row, 1),
            database: text(row, 2),
            seconds: row.get(3),
        });
        Ok(all.collect())
    }
}

impl Roles {
    /// Makes `logins` the roles that can look up secrets, or removes everything if there are none.
    /// Writes only what is missing. Returns the database with the function, and the number of
    /// connections that ordinary roles may use; `None` while there is no such database.
    ///
    /// # Errors
    /// The server refused; nothing was changed.
    pub async fn maintain_endpoint(&self, logins: &[Role]) -> Result<Option<(String, u32)>, Error> {
        let _lock = self.lock.lock().await;
        let (session, limit) = (self.sessions.shared().await?, limits::STATEMENT);
        if !MAINTENANCE.contains(&session.database()) {
            return Ok(None);
        }
        let row = session.query_one(limit, INSPECT, &[]).await?;
        let [has_group, has_function, is_granted, has_schema] =
            [0, 1, 2, 3].map(|index| row.get::<_, bool>(index));
        let [existing, working] = [4, 5].map(|index| row.get::<_, Vec<String>>(index));
        let mut text = String::new();
        for name in existing
            .iter()
            .filter(|name| logins.iter().all(|role| role.name != **name))
        {
            text += &format!("DROP ROLE {};", quote_identifier(name));
        }
        if logins.is_empty() {
            if has_schema && has_function {
                text += "DROP SCHEMA clusterd_endpoint CASCADE;";
            }
            if has_group {
                // A grant in the other maintenance database can keep the role. It has no members then.
                text += "DROP OWNED BY clusterd_endpoint; DO $$ BEGIN DROP ROLE clusterd_endpoint; \
                         EXCEPTION WHEN dependent_objects_still_exist THEN NULL; END $$;";
            }
        } else {
            if !has_group {
                text += "CREATE ROLE clusterd_endpoint NOLOGIN;";
            }
            if !has_function {
                text += CREATE_FUNCTION;
            }
            if !is_granted {
                let database = quote_identifier(session.database());
                text +=
                    &format!("{GRANT} GRANT CONNECT ON DATABASE {database} TO clusterd_endpoint;");
            }
            for role in logins.iter().filter(|role| !working.contains(&role.name)) {
                text += &self.role_statement(&session, role, "LOGIN").await?;
                let name = quote_identifier(&role.name);
                text += &format!("GRANT clusterd_endpoint TO {name};{}", self.isolate(&name));
            }
        }
        if !text.is_empty() {
            // Keeps users' event triggers from rejecting the commands.
            let text = format!("SET LOCAL session_replication_role = replica;{text}");
            self.sessions
                .new_or_shared()
                .await?
                .batch(limit, &text)
                .await?;
            tracing::info!(roles = logins.len(), "updated the roles of the endpoint");
        }
        let connections: i32 = session
            .query_one(limit, crate::sql::CONNECTIONS, &[])
            .await?
            .get(0);
        Ok(Some((
            session.database().to_owned(),
            connections.max(0).unsigned_abs(),
        )))
    }
}
