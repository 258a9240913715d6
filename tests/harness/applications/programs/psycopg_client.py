"""Inserts rows through psycopg's pool, with its default settings."""

import itertools
import threading
import time

import psycopg
from psycopg_pool import ConnectionPool

import attempts

INSERT = f"INSERT INTO {attempts.TABLE} VALUES ('psycopg', %s, %s)"
SELECT = f"SELECT 1 FROM {attempts.TABLE} WHERE driver = 'psycopg' AND worker = %s AND number = %s"


def transact(pool, worker, number):
    # The block is a transaction, which commits at its end.
    with pool.connection() as connection:
        connection.execute(INSERT, (worker, number))
        if number % 2 and not connection.execute(SELECT, (worker, number)).fetchone():
            raise LookupError("the transaction does not see its own row")


def work(pool, worker):
    for number in itertools.count():
        start = time.monotonic_ns()
        try:
            transact(pool, worker, number)
        except (psycopg.Error, LookupError) as error:
            attempts.log(worker, number, start, error)
        else:
            attempts.log(worker, number, start)
        time.sleep(attempts.seconds_until_next(start))


def main():
    with ConnectionPool(attempts.TARGET) as pool:
        threads = [threading.Thread(target=work, args=(pool, n)) for n in range(attempts.WORKERS)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()


main()
