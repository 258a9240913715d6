//! The statements that the daemon runs on its own server.

/// Everything that `observe` needs, in one row; see `status` for the columns. It runs several times
/// per second, so it scans the backends once and avoids the joins of the `pg_stat_activity` view.
/// `replayed_at` is read before `replayed`, so that the position includes that transaction.
pub(crate) const OBSERVE: &str = "\
SELECT r.recovering, \
  (extract(epoch FROM pg_postmaster_start_time()) * 1000)::int8 AS started, \
  (extract(epoch FROM pg_last_xact_replay_timestamp()) * 1000)::int8 AS replayed_at, \
  CASE WHEN r.recovering THEN (pg_last_wal_receive_lsn() - '0/0')::int8 END AS received, \
  CASE WHEN r.recovering THEN (pg_last_wal_replay_lsn() - '0/0')::int8 END AS replayed, \
  CASE WHEN r.recovering THEN pg_is_wal_replay_paused() END AS paused, \
  current_setting('recovery_min_apply_delay') <> '0' AS delayed, \
  (extract(epoch FROM clock_timestamp() - pg_last_xact_replay_timestamp()) * 1000)::int8 AS delay, \
  a.startup_wait, a.startup_wait_type, a.receiver_seen, \
  current_setting('primary_conninfo') AS conninfo, \
  coalesce(current_setting('clusterd.follows', true), '') AS follows, \
  current_setting('restore_command') <> '' AS asks_archive, \
  w.pid AS receiver_pid, w.status AS receiver_status, w.received_tli AS receiver_timeline, \
  (w.flushed_lsn - '0/0')::int8 AS receiver_flushed, \
  (w.latest_end_lsn - '0/0')::int8 AS receiver_latest_end, \
  CASE WHEN NOT r.recovering THEN substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8) END \
    AS timeline, \
  CASE WHEN NOT r.recovering THEN (pg_current_wal_flush_lsn() - '0/0')::int8 END AS flushed, \
  current_setting('synchronous_standby_names') AS sync_names, \
  (SELECT count(*) FROM pg_prepared_xact()) AS prepared, \
  (extract(epoch FROM clock_timestamp() - a.oldest_start) * 1000)::int8 AS oldest \
FROM (SELECT pg_is_in_recovery() AS recovering) r LEFT JOIN pg_stat_wal_receiver w ON true, \
  (SELECT min(wait_event) FILTER (WHERE backend_type = 'startup') AS startup_wait, \
     min(wait_event_type) FILTER (WHERE backend_type = 'startup') AS startup_wait_type, \
     min(pid) FILTER (WHERE backend_type = 'walreceiver') AS receiver_seen, \
     min(xact_start) FILTER (WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()) \
       AS oldest_start \
   FROM pg_stat_get_activity(NULL)) a";

/// What the startup process waits for, and its position.
pub(crate) const STARTUP_WAIT: &str = "\
SELECT min(wait_event) AS startup_wait, min(wait_event_type) AS startup_wait_type, \
    (pg_last_wal_replay_lsn() - '0/0')::int8 AS replayed \
FROM pg_stat_get_activity(NULL) WHERE backend_type = 'startup'";

/// Ends the sessions that can hold a lock, a snapshot or a buffer pin. Cancelling would not be
/// enough for one that is idle in a transaction.
pub(crate) const END_TRANSACTIONS: &str = "\
SELECT count(pg_terminate_backend(pid)) FROM pg_stat_get_activity(NULL) \
WHERE datid IS NOT NULL AND pid <> pg_backend_pid() \
  AND (backend_xmin IS NOT NULL OR pid IN (SELECT pid FROM pg_locks WHERE locktype <> 'advisory'))";

/// The end of the flushed WAL. Returns no row in recovery.
pub(crate) const FLUSHED: &str = "\
SELECT file_name AS segment, file_offset AS segment_offset \
FROM pg_walfile_name_offset(CASE WHEN NOT pg_is_in_recovery() THEN pg_current_wal_flush_lsn() END) \
WHERE file_name IS NOT NULL";

/// The current values of the parameters that recovery requires to be at least the primary's.
pub(crate) const RECOVERY_PARAMETERS_IN_FORCE: &str = "\
SELECT name, setting::int8 AS value FROM pg_settings WHERE name = ANY($1)";

/// Resumes paused replay.
pub(crate) const RESUME_REPLAY: &str = "SELECT pg_wal_replay_resume()";

/// Whether the server is in recovery and has a WAL source, its replay position, and the timeline of
/// its last restartpoint.
pub(crate) const IS_SEALED: &str = "SELECT pg_is_in_recovery() AS recovering, \
  (SELECT timeline_id FROM pg_control_checkpoint()) AS timeline, \
  current_setting('primary_conninfo') <> '' OR current_setting('restore_command') <> '' AS follows, \
  coalesce((pg_last_wal_replay_lsn() - '0/0')::int8, 0) AS ended, \
  pg_size_bytes(current_setting('wal_segment_size')) AS segment";

/// The current timeline as eight hexadecimal digits; null in recovery.
pub(crate) const PROMOTED_ONTO: &str = "SELECT CASE WHEN NOT pg_is_in_recovery() \
  THEN substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8) END";

/// When the configuration was read, in microseconds.
pub(crate) const CONFIG_LOADED: &str =
    "SELECT (extract(epoch FROM pg_conf_load_time()) * 1000000)::int8";

/// The PID of the session's backend.
pub(crate) const OWN_PID: &str = "SELECT pg_backend_pid()";

/// The walsenders.
pub(crate) const SENDERS: &str = "\
SELECT application_name, usename::text AS usename, coalesce(host(client_addr), '') AS client, state, \
  sync_state, sync_priority, coalesce((sent_lsn - '0/0')::int8, 0) AS sent, \
  coalesce((flush_lsn - '0/0')::int8, 0) AS flushed, \
  coalesce((replay_lsn - '0/0')::int8, 0) AS replayed, \
  (extract(epoch FROM backend_start) * 1000)::int8 AS started, pid, slot_name::text AS slot \
FROM pg_stat_replication LEFT JOIN pg_replication_slots ON active_pid = pid";

/// The permanent physical slots. `redo` is the start of the last checkpoint or restartpoint, from
/// which a new slot retains WAL.
pub(crate) const SLOTS: &str = "\
SELECT slot_name::text AS slot_name, active, (restart_lsn - '0/0')::int8 AS restart, wal_status, \
  pg_is_in_recovery() AND NOT active AND coalesce(xmin, catalog_xmin) IS NOT NULL AS has_stale_xmin, \
  (SELECT (redo_lsn - '0/0')::int8 FROM pg_control_checkpoint()) AS redo \
FROM pg_replication_slots WHERE slot_type = 'physical' AND NOT temporary";

/// All slots, with the fields of `ObservedSlot`. Columns that older versions lack are read through
/// `to_jsonb`. `pg_wal` is listed only if a slot's first segment is not on the current timeline, and then once.
pub(crate) const ALL_SLOTS: &str = "\
SELECT s.slot_name::text AS name, s.database::text AS database, s.plugin::text AS plugin, s.active, \
  (s.restart_lsn - '0/0')::int8 AS restart, s.temporary, \
  greatest(0, (CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() \
    ELSE pg_current_wal_lsn() END) - s.restart_lsn)::int8 AS kept, \
  coalesce(s.wal_status = 'lost', false) OR more.of->>'invalidation_reason' IS NOT NULL \
    OR coalesce((more.of->>'conflicting')::bool, false) AS lost, \
  coalesce((more.of->>'failover')::bool, false) AS failover, \
  coalesce((more.of->>'two_phase')::bool, false) AS two_phase, \
  coalesce((more.of->>'synced')::bool, false) AS synced, \
  (s.confirmed_flush_lsn - '0/0')::int8 AS confirmed, s.catalog_xmin::text AS catalog_xmin, \
  s.database IS NOT NULL AND (pg_stat_file('pg_logical/snapshots/' || replace(s.restart_lsn::text, '/', '-') || '.snap', \
    true)).size IS NOT NULL AS has_snapshot, pg_is_in_recovery() AS in_recovery, \
  CASE WHEN s.database IS NULL OR NOT pg_is_in_recovery() THEN false \
    WHEN s.restart_lsn IS NULL THEN true \
    WHEN (pg_stat_file('pg_wal/' || (SELECT upper(lpad(to_hex(timeline_id), 8, '0')) \
      FROM pg_control_checkpoint()) || segment, true)).size IS NOT NULL THEN false \
    ELSE segment NOT IN (SELECT substr(file, 9) FROM pg_ls_dir('pg_wal') AS file) END AS lacks_wal \
FROM pg_replication_slots s CROSS JOIN LATERAL (SELECT to_jsonb(s)) AS more(of) \
  CROSS JOIN LATERAL (SELECT upper(lpad(to_hex(lsn >> 32), 8, '0') || lpad(to_hex((lsn & 4294967295) \
    / pg_size_bytes(current_setting('wal_segment_size'))), 8, '0')) \
    FROM int8(s.restart_lsn - '0/0') AS lsn) AS first(segment)";

/// The fields of `ReplicationCapacity`.
pub(crate) const REPLICATION_CAPACITY: &str = "\
WITH slot AS (SELECT active_pid, starts_with(slot_name, 'clusterd_') AS of_member, \
  temporary AND starts_with(slot_name, 'pg_basebackup_') AS of_backup FROM pg_get_replication_slots()) \
SELECT current_setting('max_replication_slots')::int4 AS max_replication_slots, \
  current_setting('max_wal_senders')::int4 AS max_wal_senders, \
  (SELECT count(*) FROM slot WHERE NOT of_backup)::int4 AS slots, \
  (SELECT count(*) FROM pg_stat_get_wal_senders() WHERE state <> 'backup' AND NOT EXISTS \
    (SELECT FROM slot WHERE active_pid = pid AND (of_member OR of_backup)))::int4 AS client_senders";

/// The disabled subscriptions that still have a slot on their publisher.
pub(crate) const DISABLED_SUBSCRIPTIONS: &str = "\
SELECT quote_ident(subname) || ' in database ' || datname AS description \
FROM pg_subscription JOIN pg_database d ON d.oid = subdbid \
WHERE NOT subenabled AND subslotname IS NOT NULL ORDER BY datname, subname";

/// Creates a physical slot that reserves WAL immediately.
pub(crate) const CREATE_PHYSICAL_SLOT: &str =
    "SELECT pg_create_physical_replication_slot($1::text::name, true)";

/// Creates a logical slot in the current database (before PostgreSQL 17).
pub(crate) const CREATE_LOCAL_LOGICAL_SLOT: &str =
    "SELECT pg_create_logical_replication_slot($1::text::name, $2::text::name)";

/// Creates a logical slot that PostgreSQL synchronizes to standbys (17 and later).
pub(crate) const CREATE_LOGICAL_SLOT: &str = "\
SELECT pg_create_logical_replication_slot($1::text::name, $2::text::name, false, false, true)";

/// Advances an inactive slot, at most to the end of the server's WAL.
pub(crate) const ADVANCE_SLOT: &str = "\
SELECT pg_replication_slot_advance($1::text::name, least($2::text::pg_lsn, \
  CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END))";

/// Drops an inactive slot.
pub(crate) const DROP_SLOT: &str = "SELECT pg_drop_replication_slot($1::text::name)";

/// Terminates the backend that is using a slot.
pub(crate) const TERMINATE_SLOT_USER: &str = "\
SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots \
WHERE slot_name = $1::text::name AND active_pid IS NOT NULL";

/// Like `DROP_SLOT`, but ignores a missing slot.
pub(crate) const DROP_SLOT_IF_EXISTS: &str = "\
SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = $1::text::name";

/// The errors in the `pg_hba.conf` on disk. Lines that cannot match because TLS or GSSAPI is
/// disabled are not errors.
pub(crate) const HBA_PROBLEMS: &str = "\
SELECT line_number, error FROM pg_hba_file_rules \
WHERE error IS NOT NULL AND error NOT LIKE '%cannot match because%' ORDER BY line_number";

/// Fails for an invalid regular expression.
pub(crate) const CHECK_REGEX: &str = "SELECT regexp_match('', $1::text) IS NULL";

/// Which of these parameters only a restart can change.
pub(crate) const REQUIRES_RESTART: &str = "\
SELECT name FROM pg_settings WHERE name = ANY($1) AND context = 'postmaster'";

/// Terminates all client sessions except walsenders and the daemon's.
pub(crate) const END_CLIENT_SESSIONS: &str = "\
SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity \
WHERE backend_type = 'client backend' AND application_name <> 'clusterd' AND pid <> pg_backend_pid()";

/// The number of client sessions, the flush LSN of the standby whose name starts with `$1`, and the
/// primary's flush LSN. They are read in this order so that the standby never appears caught up too
/// early.
pub(crate) const DRAIN: &str = "\
SELECT (SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend' \
    AND application_name <> 'clusterd' AND pid <> pg_backend_pid()) AS clients, \
  coalesce((SELECT max(flush_lsn) - '0/0' FROM pg_stat_replication \
    WHERE starts_with(application_name, $1)), 0)::int8 AS confirmed, \
  (pg_current_wal_flush_lsn() - '0/0')::int8 AS flushed";

/// The parameters that PostgreSQL marks as pending a restart.
pub(crate) const PENDING_RESTART: &str = "\
SELECT name, current_setting(name) AS value, boot_val AS default, \
  coalesce(setting = boot_val, false) AS is_default FROM pg_settings \
WHERE pending_restart ORDER BY name";

/// The server's version and start time.
pub(crate) const SERVER_START: &str = "\
SELECT current_setting('server_version') AS version, \
  (extract(epoch FROM pg_postmaster_start_time()) * 1000)::int8 AS started";

/// Managed parameters whose value comes from a file that is not ours.
pub(crate) const FOREIGN_SETTINGS: &str = "\
SELECT name FROM pg_settings WHERE name = ANY($1) AND sourcefile IS NOT NULL AND sourcefile <> $2";

/// The id of the configured sync quorum, and when the configuration was loaded.
pub(crate) const LOADED_SYNC_QUORUM: &str = "\
SELECT current_setting('clusterd.rule', true) AS rule, \
  ceil(extract(epoch FROM pg_conf_load_time()) * 1000)::int8 AS loaded";

/// Finds where `synchronous_commit` is lowered: configuration files, roles, databases, functions of
/// the current database, and the latest statement of each session. `is_momentary` marks the last
/// kind.
pub(crate) const COMMIT_OVERRIDES: &str = "\
WITH low AS (SELECT '^synchronous_commit=(off?|local|remote_write|f(a(lse?|l)?)?|no?|0)$' AS pattern) \
SELECT 'every session (' || f.sourcefile || '): synchronous_commit=' || f.setting AS line, \
  false AS is_momentary \
FROM pg_file_settings f, low \
WHERE f.applied AND 'synchronous_commit=' || lower(f.setting) ~ low.pattern \
  AND lower(f.name) = 'synchronous_commit' \
UNION SELECT coalesce('role ' || quote_ident(r.rolname), 'all roles') \
  || coalesce(' in ' || quote_ident(d.datname), '') || ': ' || c.setting, false \
FROM low, pg_db_role_setting s \
  CROSS JOIN LATERAL unnest(s.setconfig) AS c(setting) \
  LEFT JOIN pg_roles r ON r.oid = s.setrole LEFT JOIN pg_database d ON d.oid = s.setdatabase \
WHERE lower(c.setting) ~ low.pattern \
UNION SELECT 'function ' || p.oid::regprocedure || ' in ' || quote_ident(current_database()) \
  || ': ' || c.setting, false \
FROM low, pg_proc p CROSS JOIN LATERAL unnest(p.proconfig) AS c(setting) \
WHERE lower(c.setting) ~ low.pattern \
UNION SELECT 'a session' || coalesce(' of ' || quote_ident(a.usename), '') \
  || coalesce(' in ' || quote_ident(a.datname), '') || ': synchronous_commit=' \
  || lower(coalesce(m.found[1], m.found[2])), true \
FROM pg_stat_activity a CROSS JOIN LATERAL regexp_match(a.query, \
  '(?:^|;)\\s*set\\s+(?:session\\s+|local\\s+)?synchronous_commit\\s*(?:=|\\sto\\s)\\s*''?\
(off|local|remote_write|false|no|0)\\M|set_config\\(\\s*''synchronous_commit''\\s*,\\s*''\
(off|local|remote_write|false|no|0)''', 'i') AS m(found) \
WHERE m.found IS NOT NULL AND a.backend_type = 'client backend' AND a.pid <> pg_backend_pid() \
ORDER BY 1";

/// Terminates walsenders by application name.
pub(crate) const END_WALSENDERS: &str = "\
SELECT pg_terminate_backend(pid) FROM pg_stat_replication WHERE application_name = ANY($1)";

/// Terminates those of the given PIDs that are walsenders and do not hold the slot of the member
/// they are named after. Returns their number.
pub(crate) const END_UNKNOWN_WALSENDERS: &str = "\
SELECT count(pg_terminate_backend(pid)) FROM pg_stat_replication WHERE pid = ANY($1) \
AND NOT EXISTS (SELECT FROM pg_replication_slots \
  WHERE active_pid = pid \
  AND slot_name = 'clusterd_' || replace(split_part(application_name, '~', 1), '-', '_'))";

/// Terminates those of the walsenders `$1` that count as synchronous, and returns their clients.
pub(crate) const END_SYNCHRONOUS_WALSENDERS: &str = "\
SELECT host(client_addr), pg_terminate_backend(pid) FROM pg_stat_replication \
WHERE pid = ANY($1) AND sync_priority > 0 AND client_addr IS NOT NULL";

/// The end of the WAL that a standby has received or replayed.
pub(crate) const RECEIVED_POSITION: &str =
    "SELECT (greatest(pg_last_wal_receive_lsn(), pg_last_wal_replay_lsn()) - '0/0')::int8";

/// The wait event of one backend.
pub(crate) const WAIT_EVENT: &str =
    "SELECT (SELECT wait_event FROM pg_stat_activity WHERE pid = $1)";

/// Commits a WAL record that is flushed on return and changes no table.
pub(crate) const COMMIT_PROBE: &str = "SELECT pg_logical_emit_message(true, 'clusterd', '')";

/// The statements on the critical path of a switchover or promotion.
pub(crate) const SWITCHOVER_STATEMENTS: &[&str] = &[
    COMMIT_PROBE,
    CONFIG_LOADED,
    DRAIN,
    END_CLIENT_SESSIONS,
    IS_SEALED,
    PROMOTED_ONTO,
    LOADED_SYNC_QUORUM,
    SLOTS,
    STARTUP_WAIT,
];

/// The position of the latest checkpoint, and `checkpoint_timeout` in seconds.
pub(crate) const LATEST_CHECKPOINT: &str = "\
SELECT (checkpoint_lsn - '0/0')::int8, \
  extract(epoch FROM current_setting('checkpoint_timeout')::interval)::int8 \
FROM pg_control_checkpoint()";

/// The connection slots that ordinary roles may use, and the number in use.
pub(crate) const CONNECTIONS: &str = "\
SELECT current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int \
  - coalesce(current_setting('reserved_connections', true)::int, 0), \
  (SELECT count(*)::int FROM pg_stat_get_activity(NULL) WHERE backend_type = 'client backend')";
