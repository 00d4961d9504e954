"""Verification of producer state: healthy logs pass, and each inconsistency is reported."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from streamlog.broker.partitions import producer_states, producing
from streamlog.broker.partitions.maintenance import RaiseLogStart
from streamlog.broker.partitions.producer_states import SAVE_BATCHES, ProducerCheckpoint
from streamlog.broker.requests import api
from streamlog.cluster.readonly.verifying_producers import check_producers
from streamlog.format.batch import Batch, seal_columnar
from streamlog.storage import log
from streamlog.storage.aborted import put_aborted
from streamlog.storage.cleaned_transactions import AbortedTransaction
from streamlog.storage.keys import CheckpointKind
from tests.broker.builders import opened

T = 1_700_000_000_000


def batch(sequence: int, producer_id: int, epoch: int = 0, transactional: bool = False) -> Batch:
    return seal_columnar(
        [b"k"],
        [b"v"],
        timestamps=T,
        producer_id=producer_id,
        producer_epoch=epoch,
        base_sequence=sequence,
        transactional=transactional,
    )


class Written:
    """A log with idempotent batches of producer 7, then committed, aborted and open transactions of 8."""

    def __init__(self, path: Path) -> None:
        self.cluster = opened(path)
        self.cluster.create_topic("t", 1, 1, {})
        for number in range(SAVE_BATCHES + 10):
            self.call(api.Produce([("t", 0, batch(number, 7))]))
        for epoch, is_commit in enumerate((True, False)):
            self.call(api.Produce([("t", 0, batch(0, 8, epoch, True))]))
            self.call(api.WriteMarkers(8, epoch + 1, 0, is_commit, [("t", 0)]))
        self.call(api.Produce([("t", 0, batch(0, 8, 2, True))]))
        self.partition = self.cluster.broker.partition("t", 0)

    def call(self, request: Any) -> None:
        (produced,) = self.cluster.broker.call(request)
        assert produced.error is None

    def problems(self) -> list[str]:
        found = check_producers(self.cluster.broker.environment, self.partition.log_id)
        return [what for what, _, _ in found]

    def put(self, kind: CheckpointKind, value: bytes) -> None:
        transaction = self.cluster.broker.environment.write()
        log.put_extra(transaction, self.partition.log_id, kind, value)
        transaction.commit()

    def checkpoint(self) -> ProducerCheckpoint:
        with self.cluster.broker.environment.snapshot() as snapshot:
            value = log.get_extra(snapshot, self.partition.log_id, CheckpointKind.PRODUCER_STATE)
        assert value is not None
        return producer_states.decode(value)


@pytest.fixture
def written(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Written]:
    # The test acts as the coordinator.
    monkeypatch.setattr(producing, "_join_transaction", lambda *_: None)
    made = Written(tmp_path / "c")
    yield made
    made.cluster.close()


def test_healthy_log_has_no_problems(written: Written) -> None:
    assert written.problems() == []


def test_log_with_a_deleted_head_has_no_problems(written: Written) -> None:
    end = written.partition.state.log_end_offset
    written.cluster.broker.call(RaiseLogStart(written.partition, end - 2, 0))
    assert written.problems() == []


def test_checkpoint_that_contradicts_the_log_is_reported(written: Written) -> None:
    saved = written.checkpoint()
    state = msgspec.structs.replace(saved.states[7], producer_epoch=3)
    lie = msgspec.structs.replace(saved, end_offset=SAVE_BATCHES + 10, states={7: state})
    written.put(CheckpointKind.PRODUCER_STATE, msgspec.msgpack.encode(lie))
    assert written.problems() == ["producer 7 in the checkpoint does not match the log"]


@pytest.mark.parametrize("kind", ["PRODUCER_STATE", "PRODUCER_STATE_BEFORE"])
def test_undecodable_checkpoint_is_reported(written: Written, kind: str) -> None:
    written.put(CheckpointKind[kind], b"\xc1")
    assert written.problems() == [f"the producer checkpoint {kind} cannot be decoded"]


def test_checkpoint_beyond_the_log_end_is_reported(written: Written) -> None:
    ahead = msgspec.structs.replace(written.checkpoint(), end_offset=10**6)
    written.put(CheckpointKind.PRODUCER_STATE, msgspec.msgpack.encode(ahead))
    assert written.problems() == ["the producer checkpoint PRODUCER_STATE is past the log end offset"]


def test_aborted_transaction_without_a_marker_is_reported(written: Written) -> None:
    transaction = written.cluster.broker.environment.write()
    put_aborted(transaction, written.partition.log_id, AbortedTransaction(7, 0, 3))
    transaction.commit()
    [problem] = written.problems()
    assert problem.startswith("an aborted transaction is indexed at offset 3, but")
