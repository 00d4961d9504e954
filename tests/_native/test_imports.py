"""The C extension works after repeated imports and with every supported google-crc32c.

Each test runs in a new process.
"""

import subprocess
import sys
from textwrap import dedent

import pytest

PRELUDE = """
import gc, importlib, sys
from unittest import mock
import google_crc32c, lmdb, msgspec

def start(streamlog):
    '''Open a cluster and return a function that checks every way of writing and reading on it.'''
    cluster = streamlog.open(":memory:", sync="off")
    cluster.create_topic("t")
    producers = [cluster.producer(linger_ms=0), cluster.producer()]
    Record = streamlog.Record

    def check():
        values = [b"%01000d" % number for number in range(200)]
        first_offset = cluster.topic("t")[0].log_end_offset
        for producer in producers:
            producer.send("t", values[0]).result()
            futures = [producer.send("t", value) for value in values[1:]]
            futures += producer.send_many("t", [(None, value) for value in values])
            futures += producer.send_columns("t", values)
            producer.flush()
            offsets = [future.result().offset for future in futures]
            assert offsets == list(range(offsets[0], offsets[0] + 599))
        with cluster.consumer(stop_at_end=True) as consumer:
            consumer.assign([("t", 0)])
            consumer.seek(("t", 0), first_offset)
            records = consumer.poll(30, max_records=10) + list(consumer)
        assert [record.value for record in records] == values * 6
        assert {type(record) for record in records} == {Record}
        del records
        gc.collect()

    check()
    return check
"""


def run(program):
    command = [sys.executable, "-c", PRELUDE + dedent(program)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=200)
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("imported_before", ["pass", "import streamlog._native"])
def test_copies_of_the_package_work_side_by_side(imported_before):
    """If the package was imported before, only the modules that it loads lazily are imported repeatedly."""
    run(f"""
        {imported_before}
        copies = []
        for _ in range(3):
            with mock.patch.dict(sys.modules):
                check = start(importlib.import_module("streamlog"))
                copies.append((dict(sys.modules), check))
        for modules, check in copies:
            with mock.patch.dict(sys.modules, modules):
                check()
    """)


def test_modules_that_register_with_the_extension_can_be_reloaded():
    run("""
        import streamlog
        checks = [start(streamlog)]
        for name in (
            "_native", "client.producing.producer", "backends.local.accumulator", "client.producing.producer_batch",
            "client.producing.topic_buffer", "backends.local.accumulator", "client.producing.producer",
            "client.consuming.assigned_partition", "broker.partitions.direct_writes",
        ):
            importlib.reload(sys.modules["streamlog." + name])
            checks.append(start(importlib.reload(streamlog)))
        for check in checks:
            check()
    """)


def test_crc32c_library_that_accepts_only_bytes():
    """Releases 1.6 to 1.8 reject a memoryview."""
    run("""
        value = google_crc32c.value

        def value_of_bytes(data):
            if not isinstance(data, bytes):
                raise TypeError("argument 1 must be read-only bytes-like object")
            return value(data)

        google_crc32c.value = value_of_bytes
        start(importlib.import_module("streamlog"))
    """)
