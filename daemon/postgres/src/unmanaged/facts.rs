//! Reads everything that a takeover needs to know about an unmanaged server, without changing it.
//!
//! Values are those in effect, whichever file set them. Only recovery targets are read from the
//! files, because they take effect at the next start.

use std::path::{Path, PathBuf};

use super::activity;
use super::activity::ServerActivity;
use super::server::{QUERY_LIMIT, UnmanagedServer};
use super::standby;
use super::standby::UnmanagedStandby;
use crate::datadir::state::AUTO_CONF;
use crate::session::Session;
use crate::version::Major;
use crate::{Error, durable_file};

/// A parameter with an explicitly set value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExistingParameter {
    /// Its name.
    pub name: String,
    /// Its value, in the parameter's own unit.
    pub value: String,
    /// The file that sets it; `None` for the command line.
    pub file: Option<PathBuf>,
}

impl ExistingParameter {
    /// Whether it is in `postgresql.auto.conf`, which a takeover keeps and which overrides the
    /// member's config file.
    pub fn is_from_alter_system(&self) -> bool {
        self.file.as_ref().is_some_and(|it| it.ends_with(AUTO_CONF))
    }
}

/// A role.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExistingRole {
    /// Its name.
    pub name: String,
    /// Whether it is a superuser.
    pub is_superuser: bool,
    /// Whether it may log in.
    pub can_login: bool,
}

/// A replication slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExistingSlot {
    /// Its name.
    pub name: String,
    /// Whether it is a logical slot. Those do not exist on the standbys.
    pub is_logical: bool,
    /// Whether a consumer is connected.
    pub is_active: bool,
}

/// The configuration and state of an unmanaged server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerFacts {
    /// `server_version_num`.
    pub version_number: u32,
    /// `server_version`.
    pub version: String,
    /// The system identifier from the control file.
    pub system_identifier: u64,
    /// The total size of all databases, in bytes.
    pub bytes: u64,
    /// The bytes of WAL written since the last checkpoint began.
    pub since_checkpoint_bytes: u64,
    /// Whether the server is in recovery.
    pub is_in_recovery: bool,
    /// Whether data checksums are enabled.
    pub has_checksums: bool,
    /// `wal_log_hints`.
    pub has_wal_log_hints: bool,
    /// `wal_level`.
    pub wal_level: String,
    /// Whether the role in `postgres.superuser` is a superuser.
    pub is_superuser: bool,
    /// `config_file`.
    pub config_file: PathBuf,
    /// `hba_file`.
    pub hba_file: PathBuf,
    /// Recovery targets set in the configuration files.
    pub recovery_targets: Vec<String>,
    /// Parameters set in files or on the command line.
    pub parameters: Vec<ExistingParameter>,
    /// Lines of `pg_hba.conf`.
    pub hba: Vec<String>,
    /// Lines of `pg_ident.conf`.
    pub ident: Vec<String>,
    /// Replication slots.
    pub slots: Vec<ExistingSlot>,
    /// The name and location of each tablespace.
    pub tablespaces: Vec<(String, PathBuf)>,
    /// Roles, except the predefined `pg_` ones.
    pub roles: Vec<ExistingRole>,
    /// The number of prepared transactions.
    pub prepared: u32,
    /// The application name and address of each physical replication client.
    pub standbys: Vec<String>,
    /// The replication state, if the server is a standby.
    pub standby: Option<UnmanagedStandby>,
    /// The current activity, if the server is a primary.
    pub activity: ServerActivity,
}

impl ServerFacts {
    /// Its major version.
    pub fn major(&self) -> u32 {
        self.version_number / 10_000
    }
}

const GENERAL: &str = "SELECT current_setting('server_version_num')::int4 AS number, \
  current_setting('server_version') AS version, \
  (SELECT system_identifier FROM pg_control_system()) AS identifier, \
  (SELECT coalesce(sum(pg_database_size(oid)), 0)::int8 FROM pg_database) AS bytes, \
  CASE WHEN pg_is_in_recovery() THEN 0 ELSE \
    (pg_current_wal_lsn() - (SELECT redo_lsn FROM pg_control_checkpoint()))::int8 END AS since, \
  pg_is_in_recovery() AS recovering, current_setting('data_checksums') = 'on' AS checksums, \
  current_setting('wal_log_hints') = 'on' AS hints, current_setting('wal_level') AS wal_level, \
  (SELECT rolsuper FROM pg_roles WHERE rolname = current_user) AS superuser, \
  current_setting('config_file') AS config_file, current_setting('hba_file') AS hba_file, \
  current_setting('ident_file') AS ident_file, \
  (SELECT count(*)::int4 FROM pg_prepared_xacts) AS prepared";

/// `pg_settings` hides custom parameters, and file values that this session overrides.
/// Our higher default of `max_wal_senders` would pause replay on the existing standbys.
const PARAMETERS: &str = "SELECT name, setting, sourcefile FROM pg_settings \
  WHERE source IN ('configuration file', 'command line', 'environment variable') \
    AND context <> 'internal' \
    OR name = 'max_wal_senders' AND (pg_is_in_recovery() OR EXISTS (TABLE pg_stat_replication) \
      OR EXISTS (SELECT FROM pg_replication_slots WHERE slot_type = 'physical')) \
  UNION ALL SELECT f.name, f.setting, f.sourcefile FROM pg_file_settings f \
    LEFT JOIN pg_settings s ON lower(s.name) = lower(f.name) \
  WHERE f.applied AND (s.name IS NULL \
    OR s.source IN ('client', 'session', 'user', 'database', 'database user', 'global')) \
  ORDER BY name";

/// Recovery targets in the configuration files. The last line for each name wins.
const RECOVERY_TARGETS: &str = "SELECT DISTINCT ON (name) name, setting FROM pg_file_settings \
  WHERE name LIKE 'recovery\\_target%' ORDER BY name, seqno DESC";

const SLOTS: &str = "SELECT slot_name::text, slot_type = 'logical', active \
  FROM pg_replication_slots WHERE NOT temporary ORDER BY slot_name";

const TABLESPACES: &str = "SELECT spcname::text, pg_tablespace_location(oid) FROM pg_tablespace \
  WHERE pg_tablespace_location(oid) <> '' ORDER BY spcname";

const ROLES: &str = "SELECT rolname::text, rolsuper, rolcanlogin FROM pg_roles \
  WHERE rolname !~ '^pg_' ORDER BY rolname";

const STANDBYS: &str = "SELECT application_name || coalesce(' at ' || host(client_addr), '') \
  FROM pg_stat_replication WHERE pid NOT IN \
    (SELECT pid FROM pg_stat_activity WHERE datid IS NOT NULL) ORDER BY 1";

impl UnmanagedServer {
    /// Collects the facts about this server.
    ///
    /// # Errors
    /// Connecting as `superuser`, a query or reading a file failed.
    pub async fn facts(&self, superuser: &str) -> Result<ServerFacts, Error> {
        let session = self.connect(superuser).await?;
        let row = session.query_one(QUERY_LIMIT, GENERAL, &[]).await?;
        let path = |column: &str| PathBuf::from(row.get::<_, String>(column));
        let hba_file = path("hba_file");
        let mut facts = ServerFacts {
            version_number: unsigned(row.get::<_, i32>("number")),
            version: row.get("version"),
            // PostgreSQL returns identifiers above 2^63 as negative numbers.
            system_identifier: row.get::<_, i64>("identifier").cast_unsigned(),
            bytes: row.get::<_, i64>("bytes").max(0).cast_unsigned(),
            since_checkpoint_bytes: row.get::<_, i64>("since").max(0).cast_unsigned(),
            is_in_recovery: row.get("recovering"),
            has_checksums: row.get("checksums"),
            has_wal_log_hints: row.get("hints"),
            wal_level: row.get("wal_level"),
            is_superuser: row.get("superuser"),
            config_file: path("config_file"),
            hba: significant_lines(&hba_file)?,
            hba_file,
            ident: significant_lines(&path("ident_file"))?,
            prepared: unsigned(row.get::<_, i32>("prepared")),
            ..ServerFacts::default()
        };
        facts.read_lists(&session).await?;
        if facts.is_in_recovery {
            facts.standby = Some(standby::read(&session, self.data_dir()).await?);
        } else {
            facts.activity = activity::read(&session, Major(facts.major())).await?;
        }
        Ok(facts)
    }
}

impl ServerFacts {
    async fn read_lists(&mut self, session: &Session) -> Result<(), Error> {
        for row in session.query(QUERY_LIMIT, PARAMETERS, &[]).await? {
            self.parameters.push(ExistingParameter {
                name: row.get(0),
                value: row.get::<_, Option<String>>(1).unwrap_or_default(),
                file: row.get::<_, Option<String>>(2).map(PathBuf::from),
            });
        }
        for row in session.query(QUERY_LIMIT, RECOVERY_TARGETS, &[]).await? {
            let (name, value): (String, String) = (row.get(0), row.get(1));
            let is_neutral = match name.as_str() {
                "recovery_target_timeline" => value == "latest",
                "recovery_target_action" | "recovery_target_inclusive" => true,
                _ => value.is_empty(),
            };
            if !is_neutral {
                self.recovery_targets.push(format!("{name} = '{value}'"));
            }
        }
        for row in session.query(QUERY_LIMIT, SLOTS, &[]).await? {
            self.slots.push(ExistingSlot {
                name: row.get(0),
                is_logical: row.get(1),
                is_active: row.get(2),
            });
        }
        for row in session.query(QUERY_LIMIT, TABLESPACES, &[]).await? {
            let location: String = row.get(1);
            self.tablespaces.push((row.get(0), PathBuf::from(location)));
        }
        for row in session.query(QUERY_LIMIT, ROLES, &[]).await? {
            self.roles.push(ExistingRole {
                name: row.get(0),
                is_superuser: row.get(1),
                can_login: row.get(2),
            });
        }
        for row in session.query(QUERY_LIMIT, STANDBYS, &[]).await? {
            self.standbys.push(row.get(0));
        }
        Ok(())
    }
}

/// The lines of a file, without blank lines and comments.
fn significant_lines(path: &Path) -> Result<Vec<String>, Error> {
    let text = durable_file::read_lossy(path)?.unwrap_or_default();
    let is_significant = |line: &&str| !line.is_empty() && !line.starts_with('#');
    Ok(text
        .lines()
        .map(str::trim)
        .filter(is_significant)
        .map(str::to_owned)
        .collect())
}

fn unsigned(number: i32) -> u32 {
    u32::try_from(number).unwrap_or(0)
}
