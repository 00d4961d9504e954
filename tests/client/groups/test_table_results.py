"""A handler that returns a table's row gets that row, or a message that says what to return."""

import asyncio
from typing import NamedTuple

import pytest

import streamlog
from streamlog import aio
from streamlog.errors import SerializationError
from tests.support.named_warnings import warnings_as_errors

WARNING = "result-is-not-a-row"


class Point(NamedTuple):
    x: int
    y: int
    z: int


@pytest.fixture(params=["blocking", "asyncio"])
def process(request, tmp_path):
    """Return a function that applies a handler to some changes, and returns the rows of the output."""

    async def process_in_loop(source, handler, table):
        async def handle(record):
            return handler(record)

        async with aio.open(tmp_path, shared=True, sync="off") as opened:
            await opened.process(opened.consumer_group("copy", [source]), handle, to=table, stop_at_end=True)

    def run(handler, value=int, changes=(("a", 1),)):
        source = cluster.declare_topic("source", key=str, value=int, table=True, partitions=2)
        table = cluster.declare_topic("rows", key=str, value=value, table=True, partitions=2)
        for key, number in changes:
            source.write(number, key=key)
        if request.param == "asyncio":
            asyncio.run(process_in_loop(source, handler, table))
        else:
            cluster.process(cluster.consumer_group("copy", [source]), handler, to=table, stop_at_end=True)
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


def test_list_for_an_untyped_table_is_reported(process):
    with warnings_as_errors():
        assert process(lambda record: (record.key, [1, 2]), "json") == {"a": [1, 2]}
        assert process(lambda record: (number for number in [3, 4]), "json") == {"a": 4}
        assert process(lambda record: [("a", 5), ("a", 6)], "json") == {"a": 6}
    with warnings_as_errors(WARNING):
        assert process(lambda record: [1, 2], "json") == {"a": 2}


def test_list_of_versions_of_a_row_is_not_reported(process):
    with warnings_as_errors():
        assert process(lambda record: [1, 2]) == {"a": 2}


@pytest.mark.parametrize(
    ("handler", "rows", "warnings"),
    [
        (lambda record: record.value, {"alice": 1}, [WARNING]),
        (lambda record: record.value and (record.key, record.value), {"alice": 1}, [WARNING]),
        (lambda record: (record.key, record.value), {}, []),
        (lambda record: record.value or [], {"alice": 1}, []),
        (lambda record: record.value and ("other", record.value), {"other": 1}, []),
    ],
)
def test_tombstone_deletes_the_row_or_is_reported(process, handler, rows, warnings):
    with warnings_as_errors(*warnings):
        assert process(handler, changes=[("alice", 1), ("alice", None)]) == rows
