"""Migrates with Alembic, and inserts rows with SQLAlchemy on asyncpg."""

import asyncio
import itertools
import os
import sys

from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import Column, Text, make_url
from sqlalchemy.ext.asyncio import create_async_engine


def migrate(connection):
    operations = Operations(MigrationContext.configure(connection))
    return operations.create_table("sqlalchemy_rows", Column("token", Text))


async def main():
    # SQLAlchemy selects the driver by the URL's scheme.
    url = make_url(os.environ["TARGET"]).set(drivername="postgresql+asyncpg")
    engine = create_async_engine(url)
    async with engine.begin() as connection:
        rows = await connection.run_sync(migrate)
    for number in itertools.count():
        token = f"sqlalchemy-{number}"
        try:
            async with engine.begin() as connection:
                await connection.execute(rows.insert().values(token=token))
            print(token, flush=True)
        except Exception as error:  # asyncpg's connection errors are not wrapped.
            print(repr(error), file=sys.stderr)
        await asyncio.sleep(0.2)


asyncio.run(main())
