"""Other writers of a row, and a way to run them at a chosen point."""

import asyncio

from streamlog import aio
from streamlog.aio.waiting import Workers
from tests.support.open_transactions import OtherTransaction

KEY = 7


def in_a_directory(backend, **names):
    return backend != "kafka"


def partition_of(table):
    return next(table.read(key=KEY)).partition


def transaction(commits):
    def write(cluster, table):
        with OtherTransaction(cluster) as other:
            other.send(table, 20, KEY)
            other.end(commits)

    return write


def compressed_batch(cluster, table):
    with cluster.producer(compression_type="gzip") as producer:
        producer.send_many(table, [(key, 20) for key in range(20)])


def before_next_call(monkeypatch, owner, name, action):
    original = getattr(owner, name)

    def intercept(*arguments):
        monkeypatch.setattr(owner, name, original)
        action()
        return original(*arguments)

    monkeypatch.setattr(owner, name, intercept)


def update_in_a_task(table, *arguments, **options):
    async def main():
        workers = Workers()
        try:
            handle = aio.Topic(workers, table._backend, table.name, None, table._cluster, table._formats)
            return await handle.update(*arguments, **options)
        finally:
            workers.close()

    return asyncio.run(main())
