"""Inserts rows through asyncpg's pool, with its default settings."""

import asyncio
import itertools
import time

import asyncpg

import attempts

INSERT = f"INSERT INTO {attempts.TABLE} VALUES ('asyncpg', $1, $2)"
SELECT = f"SELECT 1 FROM {attempts.TABLE} WHERE driver = 'asyncpg' AND worker = $1 AND number = $2"


async def transact(pool, worker, number):
    if number % 2 == 0:
        await pool.execute(INSERT, worker, number)
        return
    async with pool.acquire() as connection, connection.transaction():
        await connection.execute(INSERT, worker, number)
        if not await connection.fetchval(SELECT, worker, number):
            raise LookupError("the transaction does not see its own row")


async def work(pool, worker):
    for number in itertools.count():
        start = time.monotonic_ns()
        try:
            await transact(pool, worker, number)
        except Exception as error:  # asyncpg's errors have no common base class.
            attempts.log(worker, number, start, error)
        else:
            attempts.log(worker, number, start)
        await asyncio.sleep(attempts.seconds_until_next(start))


async def main():
    async with asyncpg.create_pool(attempts.TARGET) as pool:
        await asyncio.gather(*(work(pool, worker) for worker in range(attempts.WORKERS)))


asyncio.run(main())
