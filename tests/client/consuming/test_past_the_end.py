"""A position past the end of its partition raises, unless the program has said where to resume."""

import pytest

from streamlog.errors import OffsetOutOfRangeError
from tests.support.backend_kinds import KINDS, cluster_of_kind

REMEDIES = {
    "reset": (lambda group: group.reset_offsets({("orders", 1): 1}) and {}, [2]),
    "earliest": (lambda group: {"auto_offset_reset": "earliest"}, [1, 2]),
    "latest": (lambda group: {"auto_offset_reset": "latest"}, []),
}


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("remedy", REMEDIES)
def test_run_raises_until_it_is_told_where_to_resume(kind, remedy, tmp_path):
    follow, expected = REMEDIES[remedy]
    with cluster_of_kind(kind, tmp_path) as cluster:
        orders = cluster.declare_topic("orders", value=int, partitions=2)
        with cluster.producer() as producer:
            for number in (1, 2):
                producer.send(orders, number, partition=1)
        with cluster.consumer(group_id="billing") as consumer:
            consumer.commit({("orders", 1): 9})
        group = cluster.consumer_group("billing", [orders])
        seen = []
        with pytest.raises(OffsetOutOfRangeError, match="past the end"):
            group.run(seen.append, on_error="skip", stop_at_end=True)
        assert (seen, group.offsets()["orders", 1]) == ([], 9)
        group.run(seen.append, stop_at_end=True, **follow(group))
        assert [record.value for record in seen] == expected
