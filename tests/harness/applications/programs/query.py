"""Runs the statement in the second argument at the first, and prints the rows."""

import sys

import psycopg

with psycopg.connect(sys.argv[1], autocommit=True) as connection:
    cursor = connection.execute(sys.argv[2])
    for row in cursor if cursor.description else []:
        print(*row)
