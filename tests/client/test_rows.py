"""SQL results can be pickled and copied, as caches and process pools do."""

import copy
import pickle
import subprocess
import sys
from contextlib import closing

import pytest

COPIES = {
    "pickle": lambda value: pickle.loads(pickle.dumps(value)),
    "oldest pickle": lambda value: pickle.loads(pickle.dumps(value, 0)),
    "copy": copy.copy,
    "deepcopy": copy.deepcopy,
}
QUERY = "SELECT key, value, ARRAY[value] AS several FROM t"


@pytest.fixture
def sql(streamlog_cluster):
    streamlog_cluster.declare_topic("t", key=str, value=int, partitions=2).write(1, key="a")
    return streamlog_cluster.sql


@pytest.mark.parametrize("way", COPIES)
def test_copies_are_equal(sql, way):
    rows = sql(QUERY)
    with closing(sql(f"{QUERY} EMIT CHANGES")) as changes:
        pushed = next(iter(changes))
    for row in rows[0], pushed:
        copied = COPIES[way](row)
        assert copied == row and (copied.key, copied.SEVERAL) == ("a", [1])
        assert (copied.several is row.several) == (way == "copy")
    copied = COPIES[way](rows)
    assert (list(copied), copied.types, copied.warnings) == (list(rows), rows.types, ())


@pytest.mark.parametrize("is_row", [False, True])
def test_fastapi_encodes_a_result_that_another_process_has_cached(sql, is_row):
    pytest.importorskip("fastapi")
    rows = sql("SELECT key, value FROM t")
    code = (
        "import fastapi, pickle, sys; print(fastapi.encoders.jsonable_encoder(pickle.load(sys.stdin.buffer)))"
    )
    data = pickle.dumps(rows[0] if is_row else rows)
    shown = subprocess.run([sys.executable, "-c", code], input=data, capture_output=True, check=True).stdout
    assert shown.decode().strip() == str(rows.dicts()[0] if is_row else rows.dicts())
