//! The SQL functions that prewarming needs, in a schema of their own.
//!
//! They are declared directly from the contrib libraries. `CREATE EXTENSION` would keep users from
//! installing the extensions in a schema of their choice, and would add more objects.

use super::PrewarmError;
use crate::conf::conninfo::{quote_identifier, quote_literal};
use crate::session::Session;
use crate::{PostgresOptions, limits};

const SCHEMA: &str = "clusterd_prewarm";

/// Returns one row for each shared buffer.
pub(super) const BUFFERS: &str = "\
clusterd_prewarm.pg_buffercache_pages() AS buffers(bufferid int4, relfilenode oid, \
  reltablespace oid, reldatabase oid, relforknumber int2, relblocknumber int8, isdirty bool, \
  usagecount int2, pinning_backends int4)";

/// A function of a contrib library. Its declaration is the same in PostgreSQL 13 to 18.
pub(super) struct Function {
    library: &'static str,
    name: &'static str,
    arguments: &'static str,
    result: &'static str,
    /// The role that calls it.
    caller: String,
}

impl Function {
    /// Lists shared buffers. The rewind role can already read every data file.
    pub(super) fn buffer_list(options: &PostgresOptions) -> Function {
        Function {
            library: "pg_buffercache",
            name: "pg_buffercache_pages",
            arguments: "",
            result: "SETOF record",
            caller: options.rewind.name.clone(),
        }
    }

    /// Reads a range of blocks into shared buffers.
    pub(super) fn loader(options: &PostgresOptions) -> Function {
        Function {
            library: "pg_prewarm",
            name: "pg_prewarm",
            arguments: "regclass, text, text, int8, int8",
            result: "int8",
            caller: options.superuser.clone(),
        }
    }

    /// A query for [`Function::require_ready`]. Any user who may create schemas can take the name
    /// first, and a function in that schema would run with the caller's privileges.
    ///
    /// Role 10 is the bootstrap superuser. `pg_roles` may be revoked from the rewind role.
    pub(super) fn state_query(&self) -> String {
        let (name, caller) = (self.name, quote_literal(&self.caller));
        format!(
            "SELECT CASE WHEN bool_or(NOT pg_has_role(nspowner, 10::oid, 'USAGE') \
                 OR NOT pg_has_role(proowner, 10::oid, 'USAGE')) THEN 'foreign' \
               WHEN bool_or(has_schema_privilege({caller}::name, n.oid, 'USAGE') \
                 AND has_function_privilege({caller}::name, p.oid, 'EXECUTE')) THEN 'ready' \
               ELSE 'missing' END \
             FROM pg_namespace n LEFT JOIN pg_proc p ON pronamespace = n.oid AND proname = '{name}' \
             WHERE nspname = '{SCHEMA}'"
        )
    }

    /// Fails unless the result of [`Function::state_query`] allows calling the function.
    pub(super) fn require_ready(&self, state: &str, database: &str) -> Result<(), PrewarmError> {
        match state {
            "ready" => Ok(()),
            "missing" => Err(PrewarmError::NotInstalled {
                function: format!("{SCHEMA}.{}", self.name),
                database: database.to_owned(),
            }),
            _ => Err(PrewarmError::Failed(format!(
                "database {database}: the schema {SCHEMA} or its function does not belong to a \
                 superuser"
            ))),
        }
    }

    /// Fails unless the function may be called in the database of `session`.
    pub(super) async fn verify(&self, session: &Session) -> Result<(), PrewarmError> {
        let state: String = session
            .query_one(limits::STATEMENT, &self.state_query(), &[])
            .await
            .map_err(|error| PrewarmError::in_database(session.database(), &error))?
            .get(0);
        self.require_ready(&state, session.database())
    }

    /// The statements that create the function. No other role may call it.
    pub(super) fn definition(&self, superuser: &str) -> String {
        let (library, name, result) = (self.library, self.name, self.result);
        let signature = format!("{SCHEMA}.{name}({})", self.arguments);
        let mut text = format!(
            "CREATE SCHEMA IF NOT EXISTS {SCHEMA}; \
             CREATE OR REPLACE FUNCTION {signature} RETURNS {result} \
               AS '$libdir/{library}', '{name}' LANGUAGE C; \
             REVOKE ALL ON FUNCTION {signature} FROM PUBLIC;"
        );
        if self.caller != superuser {
            let caller = quote_identifier(&self.caller);
            text += &format!(
                "GRANT USAGE ON SCHEMA {SCHEMA} TO {caller}; \
                 GRANT EXECUTE ON FUNCTION {signature} TO {caller};"
            );
        }
        text
    }
}
