"""The shortcuts of lookups and counters."""

import gc
import tracemalloc
from collections import Counter

import pytest

from streamlog import serde
from streamlog.client.deleted_topics import DeletedTopics
from streamlog.client.topics import table_replica
from streamlog.client.topics.topic import records_of
from streamlog.client.write_check import WriteCheck
from tests.aio.clusters import outcome_of
from tests.support.backend_kinds import cluster_of_kind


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


def test_new_topics_share_the_search_for_deleted_ones():
    deleted, searches, known = DeletedTopics(), [], set()
    for number in range(2_000):
        known.difference_update(deleted.among(known, lambda: searches.append(len(known)) or known - {"t9"}))
        known.add(f"t{number}")
    assert "t9" not in known and sum(searches) < 20 * 2_000


@pytest.mark.parametrize("kind", ["owner", "guest"])
def test_deleted_topics_leave_no_objects(kind, tmp_path):
    def use_topics(numbers):
        for number in numbers:
            table = cluster.declare_topic(f"t{number}", key=str, value=int, table=True, partitions=2)
            table.write(1, key="a")
            table.update("a", lambda count: count + 1)
            assert table.get("a") == next(table.read(last=1, until=2**50)).value == 2
            table.delete()
        gc.collect()
        kinds = (type(one) for one in gc.get_objects())
        return Counter(kind.__name__ for kind in kinds if str(kind.__module__).startswith("streamlog"))

    with cluster_of_kind(kind, tmp_path) as cluster:
        before = use_topics(range(5))
        growth = use_topics(range(5, 35)) - before
    del growth["ProducerState"]  # that of each declaration's producer expires after a day
    assert {name: count for name, count in growth.items() if count >= 15} == {}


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
