"""WriteMarkers requests, whose partitions succeed or fail independently.

The effects of markers are tested in tests/spec.
"""

from pathlib import Path

import pytest

from streamlog.broker.requests import api
from streamlog.errors import (
    InvalidProducerEpochError,
    InvalidRecordError,
    StreamlogError,
    TransactionCoordinatorFencedError,
    UnknownTopicOrPartitionError,
)
from streamlog.format.batch import ControlType, control_batch, seal_columnar
from tests.broker.builders import opened
from tests.spec.replicas import replicated


def test_each_partition_gets_its_own_result(tmp_path: Path) -> None:
    cluster = opened(tmp_path / "c")
    cluster.create_topic("t", 2, 1, {})
    cluster.ensure_offsets_topic()
    cluster.broker.call(api.WriteMarkers(7, 5, 0, True, [("t", 1)]))
    written, fenced, unknown, internal = cluster.broker.call(
        api.WriteMarkers(7, 4, 0, False, [("t", 0), ("t", 1), ("nowhere", 0), ("__consumer_offsets", 0)])
    )
    assert (written.base_offset, written.error) == (0, None)
    assert isinstance(fenced.error, InvalidProducerEpochError)
    assert isinstance(unknown.error, UnknownTopicOrPartitionError)
    assert internal.error is None, "offsets are committed in transactions, too"
    cluster.close()


def test_markers_are_acknowledged_once_replicated() -> None:
    with replicated() as replicas:
        replicas.cluster.network.drop(0, 1)
        pending = replicas.broker(0).post(api.WriteMarkers(7, 1, 0, True, [("t", 0)]))
        again = replicas.broker(0).post(api.WriteMarkers(7, 1, 0, True, [("t", 0)]))
        replicas.sleep(0.5)
        assert not pending.done and not again.done, "the second finds it written, and waits for it, too"
        replicas.cluster.network.heal()
        replicas.sleep(2)
        assert pending.result()[0].error is again.result()[0].error is None
        assert replicas.end(0) == 1


def test_former_coordinator_cannot_end_the_next_transaction_of_the_same_epoch() -> None:
    with replicated() as replicas:

        def answered(request: object) -> api.Produced:
            pending = replicas.broker(0).post(request)
            replicas.sleep(1)
            (produced,) = pending.result()
            return produced  # type: ignore[no-any-return]

        def write(sequence: int) -> None:
            batch = seal_columnar(
                None, [b"x"], timestamps=1, producer_id=7, producer_epoch=0, base_sequence=sequence, transactional=True
            )  # fmt: skip
            request = api.Produce([("t", 0, batch)], transactional_id="x", keeps_epoch=True)
            assert answered(request).error is None

        def end(coordinator_epoch: int) -> StreamlogError | None:
            return answered(
                api.WriteMarkers(7, 0, coordinator_epoch, True, [("t", 0)], keeps_epoch=True)
            ).error

        write(0)
        assert end(3) is end(4) is None, "the next coordinator cannot know that it is written"
        write(1)
        assert isinstance(end(3), TransactionCoordinatorFencedError)
        assert end(4) is None


def test_client_cannot_produce_a_control_batch(tmp_path: Path) -> None:
    cluster = opened(tmp_path / "c")
    cluster.create_topic("t", 1, 1, {})
    marker = control_batch(ControlType.COMMIT, producer_id=7, producer_epoch=0, timestamp=1)
    (refused,) = cluster.broker.call(api.Produce([("t", 0, marker)]))
    with pytest.raises(InvalidRecordError, match="control batch"):
        raise refused.error
    cluster.close()
