"""Inserts numbers at the connection string in the argument, and prints the acknowledged ones."""

import itertools
import os
import sys
import threading
import time

import psycopg

WORKERS = 4
INTERVAL_S = 0.05


def work(worker):
    numbers = itertools.count(worker, WORKERS)
    while True:
        try:
            with psycopg.connect(sys.argv[1], autocommit=True) as connection:
                for number in numbers:
                    connection.execute("INSERT INTO written VALUES (%s)", (number,))
                    os.write(1, f"{number}\n".encode())
                    time.sleep(INTERVAL_S)
        except psycopg.Error as error:
            print(error, file=sys.stderr)
            time.sleep(10 * INTERVAL_S)


for worker in range(WORKERS):
    threading.Thread(target=work, args=(worker,)).start()
