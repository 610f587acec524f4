"""Four workers insert rows through a pool: clients.py psycopg|sqlalchemy|asyncpg DSN.

`clients.py probe HOST,...` tries each member directly, and so measures the gap of the cluster itself.
"""

import asyncio
import os
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import asyncpg  # type: ignore[import-untyped]
import psycopg
import sqlalchemy
from psycopg_pool import ConnectionPool

INSERT = "INSERT INTO t DEFAULT VALUES"
WORKERS = 4


def acknowledged(worker: int) -> None:
    os.write(1, f"{time.time()} {worker}\n".encode())


def run(insert: Callable[[int], None], workers: int = WORKERS) -> None:
    def work(worker: int) -> None:
        while True:
            try:
                insert(worker)
                acknowledged(worker)
            except (psycopg.Error, sqlalchemy.exc.SQLAlchemyError) as error:
                print(time.time(), repr(error), file=sys.stderr)
            time.sleep(0.1)

    list(ThreadPoolExecutor(workers).map(work, range(workers)))


def probe(hosts: str) -> None:
    members = hosts.split(",")
    sessions: dict[int, psycopg.Connection] = {}

    def insert(member: int) -> None:
        if member not in sessions or sessions[member].closed:
            sessions[member] = psycopg.connect(host=members[member], autocommit=True)
        sessions[member].execute(INSERT)

    run(insert, len(members))


def with_psycopg(dsn: str) -> None:
    pool = ConnectionPool(dsn, min_size=WORKERS, open=True, reconnect_timeout=0.5, reconnect_failed=ConnectionPool.check)

    def insert(_: int) -> None:
        with pool.connection() as connection:
            connection.execute(INSERT)

    run(insert)


def with_sqlalchemy(dsn: str) -> None:
    engine = sqlalchemy.create_engine(dsn, pool_size=WORKERS, max_overflow=0, pool_pre_ping=True)

    def insert(_: int) -> None:
        with engine.begin() as connection:
            connection.exec_driver_sql(INSERT)

    run(insert)


async def with_asyncpg(dsn: str) -> None:
    pool = await asyncpg.create_pool(dsn, min_size=WORKERS, max_size=WORKERS, timeout=2)

    async def work(worker: int) -> None:
        while True:
            try:
                await pool.execute(INSERT)
                acknowledged(worker)
            except (OSError, asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError) as error:
                print(time.time(), repr(error), file=sys.stderr)
            await asyncio.sleep(0.1)

    await asyncio.gather(*map(work, range(WORKERS)))


driver, target = sys.argv[1:]
if driver == "asyncpg":
    asyncio.run(with_asyncpg(target))
else:
    {"probe": probe, "psycopg": with_psycopg, "sqlalchemy": with_sqlalchemy}[driver](target)
