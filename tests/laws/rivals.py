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


def declare(cluster, value=int, **options):
    options = {"partitions": 2, "min_cleanable_dirty_ratio": 0, "delete_retention_ms": 0, **options}
    return cluster.declare_topic("counts", key=int, value=value, table=True, **options)


def increment(count):
    return count + 1


def cleaned_tombstone(cluster, table):
    table.alter_config(cleanup_policy="compact")
    table.write(0, key=8, partition=table.write(None, key=KEY).partition)
    cluster.clean()
    cluster.clean()
    assert not list(table.read(key=KEY))


def trimmed(cluster, table):
    table.alter_config(cleanup_policy="delete")
    table[table.write(None, key=KEY).partition].delete_records(-1)


def recreated(cluster, table):
    table.delete()
    declare(cluster).write(20, key=KEY)


def moved(cluster, table):
    old = next(table.read(key=KEY))
    table.add_partitions(5)
    assert table.write(20, key=KEY, timestamp=old.timestamp + 60_000).partition != old.partition


# Something that happens to a row of 10 during an update, and the values that the function must then get.
RIVALS = {
    "write": (lambda cluster, table: table.write(20, key=KEY), [10, 20]),
    "update": (lambda cluster, table: table.update(KEY, increment), [10, 11]),
    "delete": (lambda cluster, table: table.write(None, key=KEY), [10, 0]),
    "batch": (compressed_batch, [10, 20]),
    "other_key": (lambda cluster, table: table.write(20, key=8, partition=partition_of(table)), [10]),
    "commit": (transaction(True), [10, 20]),
    "abort": (transaction(False), [10]),
    "cleaned": (cleaned_tombstone, [10, 0]),
    "trimmed": (trimmed, [10, 0]),
    "recreated": (recreated, [10, 20]),
    "moved": (moved, [10, 20]),
}
