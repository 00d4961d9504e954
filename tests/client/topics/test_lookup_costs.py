"""The shortcuts of lookups and counters."""

import tracemalloc
from unittest import mock

import pytest

from streamlog import serde
from streamlog.client.topics import table_replica
from streamlog.client.topics.topic import records_of
from streamlog.client.write_check import WriteCheck
from tests.aio.clusters import outcome_of


@pytest.mark.parametrize("cls", [int, str])
def test_plain_keys_have_the_canonical_form_of_the_general_rule(cluster, cls):
    decoder = records_of(cluster.declare_topic("t", key=cls, table=True, partitions=2))._decoder
    keys = [0, -7, 2**80, 10**5000, True, 1.0, "", "7", "é", '"a"', "\ud800", b"7"]
    assert decoder._plain_class is cls
    quick = [outcome_of(decoder.canonical_key, key) for key in keys]
    decoder._plain_class = None
    assert quick == [outcome_of(decoder.canonical_key, key) for key in keys]


@pytest.mark.parametrize("declared", [int, serde.json(int), serde.msgpack(int)])
@pytest.mark.parametrize("side", ["key", "value"])
def test_integers_are_written_as_by_the_general_check(cluster, declared, side):
    formats = cluster.declare_topic("t", partitions=2, **{side: declared})._formats
    check = WriteCheck(getattr(formats, side), "t", side)
    for value in (0, -7, 2**63 - 1, 1 - 2**63, 2**63, -(2**80), True, 3.0, "7", None):
        assert outcome_of(check.serialize, value) == outcome_of(check._serialize, value)


def test_first_lookups_share_the_search_for_deleted_tables(cluster, monkeypatch):
    monkeypatch.setattr(table_replica, "VISITS_PER_LOAD", 1)
    tables = [cluster.declare_topic(f"t{number}", table=True) for number in range(32)]
    with mock.patch.object(table_replica, "components_of", wraps=table_replica.components_of) as search:
        for table in tables:
            table.get(b"a")
            if table is tables[9]:
                table.delete()
    assert search.call_count <= 6
    assert table_replica.replica_of(cluster, "t9")._rows is None


@pytest.mark.parametrize("limit", ["0", "1"])
def test_highly_compressed_table_is_read_in_bounded_memory(cluster, monkeypatch, limit):
    monkeypatch.setenv(table_replica.LIMIT_VARIABLE, limit)
    table = cluster.declare_topic(
        "t", key=int, value=bytes, table=True, partitions=2, compression_type="zstd"
    )
    for key in range(300):
        table.write(b"%d" % key + bytes(400_000), key=key)
    tracemalloc.start()
    try:
        assert table.get(7).startswith(b"7\0")
        assert tracemalloc.get_traced_memory()[1] < 25_000_000  # of 120 MB
    finally:
        tracemalloc.stop()
