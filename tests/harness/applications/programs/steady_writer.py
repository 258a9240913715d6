"""Inserts numbers, and reconnects after errors. The arguments are the first one and the stride."""

import itertools
import sys
import threading
import time

import psycopg

import attempts

WORKERS = 4
FIRST, STRIDE = map(int, sys.argv[1:])


def work(worker):
    connection = None
    for number in itertools.count(FIRST + worker, STRIDE):
        start = time.monotonic_ns()
        try:
            connection = connection or psycopg.connect(attempts.TARGET, autocommit=True)
            connection.execute("INSERT INTO written VALUES (%s)", (number,))
            attempts.log(worker, number, start)
        except psycopg.Error as error:
            attempts.log(worker, number, start, error)
            if connection:
                connection.close()
            connection = None
        time.sleep(attempts.seconds_until_next(start))


for worker in range(WORKERS):
    threading.Thread(target=work, args=(worker,)).start()
