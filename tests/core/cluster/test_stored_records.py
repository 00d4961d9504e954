"""Partitions load from their stored form, and from that of formats 2 to 4."""

import msgspec
import pytest
from msgspec.structs import replace

from streamlog.core.cluster.cluster_image import MetadataRecord, PartitionChange, PartitionsChanged
from streamlog.core.cluster.stored_records import from_stored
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
    earlier = [16, [0, 1, 2], isr, image.leader, 5, 9, [], [], False, *added_fields]
    change = PartitionsChanged([PartitionChange("t", "id", 0, image)])
    checkpoint = cluster(image, fenced="01" if image.leader == 2 else "012").checkpoint()
    old_checkpoint = msgspec.to_builtins(checkpoint)
    old_checkpoint[5] = [["t", "id-t", {}, [earlier]]]
    for values in [change, checkpoint], [["changed", [["t", "id", 0, earlier]]], old_checkpoint]:
        decoded = msgspec.msgpack.decode(msgspec.msgpack.encode(values), type=list[MetadataRecord])
        assert list(map(from_stored, decoded)) == [change, checkpoint]
