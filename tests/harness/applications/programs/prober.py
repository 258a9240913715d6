"""Writes directly to each server that is not in recovery. TARGET lists their addresses."""

import itertools
import threading
import time

import psycopg

import attempts

INTERVAL_S = 0.025
# Without these, a lost host would still hold its thread when it returns.
TIMEOUTS = {"connect_timeout": 2, "tcp_user_timeout": 2000}


def probe(worker, address):
    numbers = itertools.count()
    while True:
        start = time.monotonic_ns()
        try:
            with psycopg.connect(host=address, autocommit=True, **TIMEOUTS) as connection:
                while connection.execute("SELECT pg_is_in_recovery()").fetchone()[0]:
                    time.sleep(INTERVAL_S)
                for number in numbers:
                    start = time.monotonic_ns()
                    connection.execute(f"INSERT INTO {attempts.TABLE} DEFAULT VALUES")
                    attempts.log(worker, number, start)
                    time.sleep(INTERVAL_S)
        except psycopg.Error as error:
            attempts.log(worker, next(numbers), start, error)
            time.sleep(INTERVAL_S)


for arguments in enumerate(attempts.TARGET.split(",")):
    threading.Thread(target=probe, args=arguments).start()
