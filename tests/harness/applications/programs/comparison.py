"""The application of the comparison with a plain server. Prints a JSON object of what it saw.

    work DSN            runs the statements on stdin, which are a JSON array
    observe DSN         reads all data, and tries sessions and logins
    changes DSN         reads the logical slot
    knock FILE DSN...   begins logins until FILE exists

An error is an observation like any other, so that a run can report all differences.
"""

import asyncio
import json
import os
import socket
import struct
import sys
import threading
import time

import asyncpg
import psycopg
from psycopg import sql
from psycopg.conninfo import conninfo_to_dict

RELATIONS = """SELECT relname, relkind FROM pg_class
    WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'S')"""
DIGEST = "SELECT count(*), md5(string_agg(it::text, '' ORDER BY it::text)) FROM {} it"
QUERIES = {
    "unlogged index": "SET enable_seqscan = off; "
    "SELECT count(*) FROM cache WHERE area && '(0,0),(500,500)'",
    "large objects": "SELECT count(*), md5(string_agg(lo_get(oid), '' ORDER BY oid)) "
    "FROM pg_largeobject_metadata",
    "prepared transactions": "SELECT gid, owner FROM pg_prepared_xacts ORDER BY 1",
    "extensions": "SELECT extname FROM pg_extension ORDER BY 1",
    "nearest vector": "SELECT position <-> '[0,0]' FROM embeddings ORDER BY 1 LIMIT 1",
    "partman": "SELECT parent_table, partition_interval FROM partman.part_config",
    "cron jobs": "SELECT jobname, schedule, active FROM cron.job",
    "cron runs": "SELECT count(*) > 0 FROM cron.job_run_details "
    "WHERE status = 'succeeded' AND start_time > pg_postmaster_start_time()",
    "subscription": "SELECT subname, subenabled, subpublications FROM pg_subscription",
    "slots without failover": """SELECT count(*) FROM pg_replication_slots
        WHERE database = 'app' AND NOT failover""",
    "subscription's synchronous_commit": "SELECT subsynccommit FROM pg_subscription",
    "publication": "SELECT pubname, tablename FROM pg_publication_tables",
    "session defaults": "SELECT name, setting FROM pg_settings WHERE name IN ('TimeZone', "
    "'DateStyle', 'search_path', 'default_transaction_isolation', 'transaction_read_only', "
    "'statement_timeout', 'lock_timeout', 'work_mem', 'max_prepared_transactions') ORDER BY 1",
}
# The rows of `feed` arrive in their own time. The order in a transaction depends on the heap.
CHANGES = """SELECT count(*), md5(string_agg(data, '' ORDER BY began, data))
    FROM (SELECT data, min(number) OVER (PARTITION BY xid::text) AS began
        FROM pg_logical_slot_peek_changes('changes', NULL, NULL)
        WITH ORDINALITY it (lsn, xid, data, number)) changes
    WHERE data LIKE 'table public.%' AND data NOT LIKE 'table public.feed:%'"""
# Two clients take turns, so that a pooler has every chance to mix them up.
SESSIONS = [
    (0, "SET app.tenant = 'a'"),
    (1, "SET app.tenant = 'b'"),
    (0, "SELECT DISTINCT tenant FROM documents"),
    (1, "SELECT DISTINCT tenant FROM documents"),
    (0, "SELECT pg_advisory_lock(7)"),
    (1, "SELECT pg_try_advisory_lock(7)"),
    (0, "CREATE TEMP TABLE own AS SELECT 1"),
    (1, "TABLE own"),
    (0, "TABLE own"),
    (0, "PREPARE answer AS SELECT 42"),
    (1, "EXECUTE answer"),
    (0, "EXECUTE answer"),
    (0, "DECLARE kept CURSOR WITH HOLD FOR SELECT 1"),
    (1, "FETCH kept"),
    (0, "FETCH kept"),
    (0, "LISTEN news"),
    (1, "NOTIFY news"),
    (0, "SELECT pg_listening_channels()"),
    (0, "SELECT pg_advisory_unlock(7)"),
]
NEXT_SESSION = """SELECT (SELECT count(*) FROM documents), to_regclass('pg_temp.own'),
    (SELECT count(*) FROM pg_prepared_statements), (SELECT count(*) FROM pg_listening_channels())"""
LOGINS = {
    "a wrong password": {"password": "wrong"},
    "an unknown role": {"user": "nobody"},
    "a role without LOGIN": {"user": "retired"},
    "a rejected role": {"user": "stranger"},
    "an unknown database": {"database": "nothing"},
}
# A driver retries these: the classes "connection exception" and "operator intervention".
TEMPORARY = ("08", "57")


def connect(dsn, user):
    return psycopg.connect(
        dsn, user=user, password="secret", autocommit=True, prepare_threshold=None
    )


def run(connection, statement):
    try:
        cursor = connection.execute(statement)
        while cursor.nextset():
            pass
        return str(cursor.fetchall() if cursor.description else cursor.statusmessage)
    except psycopg.Error as error:
        return f"error {error.sqlstate}"


def servers(dsn):
    options = conninfo_to_dict(dsn)
    hosts, ports = options["host"].split(","), options.get("port", "5432").split(",")
    return list(zip(hosts, map(int, ports * len(hosts)), strict=False))


def work(dsn):
    with connect(dsn, "app") as connection:
        return {
            f"{number}: {statement}": run(connection, statement)
            for number, statement in enumerate(json.load(sys.stdin))
        }


def read_data(dsn):
    with connect(dsn, "app") as connection:
        for name, kind in connection.execute(RELATIONS).fetchall():
            query = DIGEST if kind == "r" else "SELECT last_value, is_called FROM {}"
            label = "table" if kind == "r" else "sequence"
            yield f"{label} {name}", run(connection, sql.SQL(query).format(sql.Identifier(name)))
        for label, query in QUERIES.items():
            yield label, run(connection, query)


def try_sessions(dsn):
    with connect(dsn, "tenant") as first, connect(dsn, "tenant") as second:
        heard = []
        first.add_notify_handler(lambda it: heard.append(it.channel))
        for client, statement in SESSIONS:
            yield f"session {client}: {statement}", run((first, second)[client], statement)
        yield "session 0: notifications", str(heard)
    with connect(dsn, "tenant") as third:
        yield "next session", run(third, NEXT_SESSION)
        yield "next session's custom parameter", run(third, "SHOW app.tenant")


async def refusal(host, port, options):
    login = {"user": "app", "password": "secret", "database": "app"} | options
    try:
        connection = await asyncpg.connect(host=host, port=port, timeout=20, **login)
        try:
            return await connection.fetchval("SELECT 'admitted'")
        finally:
            connection.terminate()
    except (asyncpg.PostgresError, asyncpg.InterfaceError, OSError) as error:
        return getattr(error, "sqlstate", type(error).__name__)


def observe(dsn):
    seen = dict(read_data(dsn)) | dict(try_sessions(dsn))
    for label, options in LOGINS.items():
        codes = {asyncio.run(refusal(*server, options)) for server in servers(dsn)}
        seen[f"login with {label}"] = " ".join(sorted(codes))
    return seen


def changes(dsn):
    with connect(dsn, "cdc") as connection:
        return {"changes in the slot": run(connection, CHANGES)}


def first_reply(server):
    """The SQLSTATE with which the server answers a startup message, if it refuses."""
    body = struct.pack("!I", 3 << 16) + b"user\0app\0database\0app\0\0"
    try:
        with socket.create_connection(server, 1) as connection:
            connection.sendall(struct.pack("!I", len(body) + 4) + body)
            reply = connection.recv(4096)
    except OSError:
        return None
    if reply[:1] == b"R":
        return "admitted"
    fields = reply[5:].split(b"\0") if reply[:1] == b"E" else []
    return next((field[1:].decode() for field in fields if field[:1] == b"C"), None)


def knock(stop, *dsns):
    replies = {server: set() for dsn in dsns for server in servers(dsn)}

    def repeat(server):
        while not os.path.exists(stop):
            replies[server].add(first_reply(server))
            time.sleep(0.05)

    threads = [threading.Thread(target=repeat, args=[server]) for server in replies]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    lasting = {it for seen in replies.values() for it in seen if it and it[:2] not in TEMPORARY}
    return {"replies to a permitted client": " ".join(sorted(lasting))}


try:
    command = {"work": work, "observe": observe, "changes": changes, "knock": knock}[sys.argv[1]]
    print(json.dumps(command(*sys.argv[2:])))
except psycopg.OperationalError as error:
    print(json.dumps({"connection": str(error)}))
