"""A job queue whose worker sends nothing until it is notified. Prints the finished jobs."""

import os
import sys
import threading
import time

import psycopg

ADD = "INSERT INTO jobs VALUES ('queue-' || gen_random_uuid(), false); NOTIFY jobs"
FINISH = "UPDATE jobs SET is_done = true WHERE NOT is_done RETURNING token"


def produce(connection):
    connection.execute("CREATE TABLE IF NOT EXISTS jobs (token text, is_done bool)")
    while True:
        connection.execute(ADD)
        time.sleep(0.2)


def work(connection):
    connection.execute("LISTEN jobs")
    while list(connection.notifies(stop_after=1)):
        for (token,) in connection.execute(FINISH):
            print(token, flush=True)


def keep_connected(task):
    while True:
        try:
            with psycopg.connect(os.environ["TARGET"], autocommit=True) as connection:
                task(connection)
        except psycopg.Error as error:
            print(f"{task.__name__}: {error}", file=sys.stderr)
        time.sleep(0.2)


threading.Thread(target=keep_connected, args=[produce], daemon=True).start()
keep_connected(work)
