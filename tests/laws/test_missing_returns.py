"""`update` deletes a row only for `streamlog.DELETE`, so a forgotten `return` loses nothing."""

import copy
import pickle

import pytest

import streamlog
from streamlog import Topic
from streamlog.errors import ConfigError, SerializationError
from tests.laws.cells import cells
from tests.laws.rivals import KEY, in_a_directory, update_in_a_task


def declare(cluster, value=int):
    return cluster.declare_topic("rows", key=int, value=value, table=True, partitions=2)


def guarded(row):
    if row is None:
        return
    row.append(2)


UPDATES = {"blocking": Topic.update, "asyncio": update_in_a_task}
FUNCTIONS = {
    "guarded": guarded,
    "delegating": lambda row: guarded(row),
    "builtin": list.sort,
    "explicit": lambda row: None,
}


@cells(update=UPDATES, function=FUNCTIONS, row={"stored": [1], "default": None}, where=in_a_directory)
def test_none_is_rejected_for_a_row_or_a_default(cluster, update, function, row):
    table = declare(cluster, list[int])
    if row:
        table.write(row, key=KEY)
    with pytest.raises(ConfigError, match=r"return the row, or streamlog\.DELETE"):
        update(table, KEY, function, default=None if row else [])
    assert [record.value for record in table.read()] == ([row] if row else [])


@cells(update=UPDATES, default={"no_default": None, "default": 0}, where=in_a_directory)
def test_delete_writes_one_tombstone(cluster, update, default):
    table = declare(cluster)
    table.write(1, key=KEY)
    for _ in range(2):
        assert update(table, KEY, lambda _: streamlog.DELETE, default) is None
    assert update(table, KEY, lambda row: row) is None
    assert [record.value for record in table.read()] == [1, None]


def test_forgotten_return_ends_a_run_with_dead_letters(cluster):
    table = declare(cluster, list[int])
    table.write([1], key=KEY)
    requests = cluster.declare_topic("requests", value=int, partitions=2)
    requests.write(2)
    group = cluster.consumer_group("g", [requests])
    with pytest.raises(ConfigError, match="DELETE"):
        group.run(lambda _: table.update(KEY, guarded), dead_letters="dead", stop_at_end=True)
    group.run(lambda request: table.update(KEY, lambda row: [*row, request.value]), stop_at_end=True)
    assert table.get(KEY) == [1, 2]


def test_delete_keeps_its_identity_and_is_never_stored(cluster):
    assert copy.deepcopy(streamlog.DELETE) is pickle.loads(pickle.dumps(streamlog.DELETE)) is streamlog.DELETE
    with pytest.raises(SerializationError):
        declare(cluster, "json").write(streamlog.DELETE, key=KEY)
