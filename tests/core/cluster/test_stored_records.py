"""Partitions are stored in a form that releases without eligible leader replicas can use."""

import msgspec
import pytest
from msgspec.structs import replace

from streamlog.core.cluster.cluster_image import MetadataRecord, PartitionChange, PartitionsChanged
from streamlog.core.cluster.stored_records import from_stored, to_stored
from tests.core.clusters import cluster, partition

LED, OFFLINE = partition("2", "012", "2"), replace(partition("-", "012", "-"), last_known_leader=2)


@pytest.mark.parametrize(
    ("image", "isr", "added_fields"),
    [
        (LED, [2], []),
        (partition("-", "012", "1"), [1], []),
        (replace(LED, elr=(1,)), [2], [[1], -1]),
        (replace(OFFLINE, elr=(1, 2)), [2], [[1, 2], 2]),
        (replace(OFFLINE, elr=(0, 1)), [0], [[0, 1], 2]),
        (OFFLINE, [2], [[], 2]),
    ],
)
def test_stored_partition(image, isr, added_fields):
    expected = [16, [0, 1, 2], isr, image.leader, 5, 9, [], [], False, *added_fields]
    change = PartitionsChanged([PartitionChange("t", "id", 0, image)])
    checkpoint = cluster(image, fenced="01" if image.leader == 2 else "012").checkpoint()
    stored = [msgspec.msgpack.encode(to_stored(record)) for record in (change, checkpoint)]
    assert stored[0] == msgspec.msgpack.encode(["changed", [["t", "id", 0, expected]]])
    assert msgspec.msgpack.decode(stored[1])[5] == [["t", "id-t", {}, [expected]]]
    loaded = [from_stored(msgspec.msgpack.decode(value, type=MetadataRecord)) for value in stored]
    assert loaded == [change, checkpoint]
