"""The checkpoint of transactional ids is compared with their log."""

from pathlib import Path

import pytest

import streamlog
from streamlog.broker.coordinators import coordinator_shard
from streamlog.broker.partitions.log_fold import decode_fold, encode_fold
from streamlog.broker.requests import api
from streamlog.cluster.coordinator_client import call_transaction
from streamlog.cluster.readonly.verifying_transactions import check_transactional_ids
from streamlog.storage import log
from streamlog.storage.fold_checkpoints import load_fold
from streamlog.storage.keys import CheckpointKind
from tests.broker.builders import opened


def test_checkpoint_that_contradicts_the_log_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(coordinator_shard, "CHECKPOINT_EVERY_RECORDS", 3)
    cluster = opened(tmp_path / "c", transaction_state_log_num_partitions=1)
    cluster.housekeeping.stop()
    for number in range(6):
        call_transaction(
            cluster, f"x-{number % 3}", api.InitProducerId(60_000, cluster.metadata.new_producer_id())
        )
    assert cluster.housekeeping.save_folds() == 1
    environment, log_id = (
        cluster.broker.environment,
        cluster.broker.partition("__transaction_state", 0).log_id,
    )
    assert list(check_transactional_ids(environment, log_id)) == []
    with environment.snapshot() as snapshot:
        offset, saved = decode_fold(load_fold(snapshot, log_id) or ())
    assert len(saved) == 3
    first, second = sorted(saved)[:2]
    saved[first] = saved.pop(second)
    [piece] = encode_fold(offset, saved)
    for value, problems in ((piece, ["'x-0'", "'x-1'"]), (b"\xc0", ["cannot be decoded"])):
        transaction = environment.write()
        log.put_extra(transaction, log_id, CheckpointKind.FOLD, value)
        transaction.commit()
        wrong = [what for what, _, _ in check_transactional_ids(environment, log_id)]
        assert len(wrong) == len(problems) and all(
            part in what for part, what in zip(problems, wrong, strict=True)
        )
    cluster.close()
    with streamlog.open(tmp_path / "c", mode="r") as reader:
        assert any("transactional ids" in problem.what for problem in reader.verify().problems)
