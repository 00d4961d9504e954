"""A handler that returns a table's row gets that row, or a message that says what to return."""

import asyncio
from typing import NamedTuple

import pytest

import streamlog
from streamlog import aio
from streamlog.errors import ConfigError, SerializationError
from tests.support.named_warnings import warnings_as_errors


class Point(NamedTuple):
    x: int
    y: int
    z: int


@pytest.fixture(params=["blocking", "asyncio"])
def process(request, tmp_path):
    """Return a function that applies a handler to some changes, and returns the rows of the output."""

    async def process_in_loop(source, handler, table, options):
        async def handle(record):
            return handler(record)

        async with aio.open(tmp_path, shared=True, sync="off") as opened:
            await opened.process(opened.consumer_group("copy", [source]), handle, to=table, **options)

    def run(handler, value=int, changes=(("a", 1),), **options):
        options["stop_at_end"] = True
        source = cluster.declare_topic("source", key=str, value=int, table=True, partitions=2)
        table = cluster.declare_topic("rows", key=str, value=value, table=True, partitions=2)
        for key, number in changes:
            source.write(number, key=key)
        if request.param == "asyncio":
            asyncio.run(process_in_loop(source, handler, table, options))
        else:
            cluster.process(cluster.consumer_group("copy", [source]), handler, to=table, **options)
        return dict(table.items())

    with streamlog.open(tmp_path, shared=True, sync="off") as cluster:
        yield run


@pytest.mark.parametrize(
    ("value", "row"),
    [(list[str], ["x", "y"]), (set[int], {1}), (tuple[str, str], ("x", "y")), (Point, Point(1, 2, 3))],
)
def test_declared_collection_is_rejected_with_advice(process, value, row):
    with warnings_as_errors():
        with pytest.raises(SerializationError, match=r"return \(record.key, value\)"):
            process(lambda record: row, value)
        assert process(lambda record: (record.key, row), value) == {"a": row}


def test_list_for_an_untyped_table_is_rejected(process):
    with warnings_as_errors():
        assert process(lambda record: (record.key, [1, 2]), "json") == {"a": [1, 2]}
        assert process(lambda record: (number for number in [3, 4]), "json") == {"a": 4}
        assert process(lambda record: [("a", 5), ("a", 6)], "json") == {"a": 6}
    with pytest.raises(ConfigError, match=r"return \(record.key, row\).*yield"):
        process(lambda record: [1, 2], "json", on_error="skip")
    assert process(lambda record: (record.key, [1, 2]), "json", changes=()) == {"a": [1, 2]}


def test_list_of_versions_of_a_row_is_accepted(process):
    with warnings_as_errors():
        assert process(lambda record: [1, 2]) == {"a": 2}


@pytest.mark.parametrize("is_stored", [False, True], ids=["pending", "stored"])
@pytest.mark.parametrize(
    ("corrected", "rows"),
    [(lambda record: (record.key, record.value), {}), (lambda record: record.value or [], {"alice": 1})],
)
def test_none_for_the_tombstone_of_a_row_ends_the_run(process, is_stored, corrected, rows):
    if is_stored:
        process(corrected, changes=[("alice", 1)])
    with pytest.raises(ConfigError, match=r"return \(record.key, None\).*return \[\]"):
        changes = [("alice", 1), ("alice", None)][is_stored:]
        process(lambda record: record.value, changes=changes, retries=1, dead_letters="dead")
    assert process(corrected, changes=()) == rows


def test_none_for_the_tombstone_of_no_row_is_accepted(process):
    changes = [("alice", 1), ("alice", None)]
    assert process(lambda record: record.value and ("other", record.value), changes=changes) == {"other": 1}
