"""Directories as a kill or a power loss leaves them."""

import shutil
from pathlib import Path

import streamlog
from streamlog.client.services.internals import backend_of

VALUES = [b"value-%03d-" % number * (400 if number % 10 == 5 else 8) for number in range(60)]


def crashed(folder, *, sync="full", brokers=1, has_lost_cache=False):
    """Return a directory with VALUES in two partitions of topic "t". They are all in the journal."""
    live, copy = folder / "live", folder / "data"
    with (
        streamlog.open(live, sync=sync, brokers=brokers, flush_ms=10**8) as cluster,
        cluster.producer() as producer,
    ):
        cluster.create_topic("t", partitions=2, replication_factor=brokers, exist_ok=True)
        journal = backend_of(cluster).journal
        before = {file.parent.name: file.read_bytes() for file in live.glob("broker-*/data.mdb")}
        for number, value in enumerate(VALUES):
            producer.send("t", value, partition=number % 2).result()
            if number % 20 == 0:
                journal.sync()
        with journal.lock, journal._checkpoint_lock:
            shutil.copytree(live, copy)
    for name, data in before.items() if has_lost_cache else ():
        (copy / name / "data.mdb").write_bytes(data)
    return copy


def values_in(path, **options):
    with streamlog.open(path, **options) as cluster, cluster.consumer(stop_at_end=True) as consumer:
        consumer.assign([("t", 0), ("t", 1)])
        consumer.seek_to_beginning()
        return sorted(record.value for record in consumer)


def contents(path):
    return {file.relative_to(path): file.read_bytes() for file in Path(path).rglob("*") if file.is_file()}


def overwrite(file, position, data):
    with open(file, "r+b") as opened:
        opened.seek(position)
        opened.write(data)


def flip(file, position, bit=0):
    overwrite(file, position, bytes([file.read_bytes()[position] ^ 1 << bit]))
