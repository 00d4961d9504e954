"""Producer sequence numbers: how they are predicted, assigned and reassigned."""

from itertools import count

from streamlog.broker.requests.producer_identity import PRODUCER_EPOCH_MAX, ProducerIdentity
from streamlog.format.batch import Batch, seal_columnar

KEY = ("t", 0)
LAST = 2**31 - 1


def sealed(identity: ProducerIdentity, records: int = 1) -> Batch:
    return seal_columnar(
        None,
        [b"x"] * records,
        timestamps=5,
        producer_id=identity.producer_id,
        producer_epoch=identity.producer_epoch,
        base_sequence=identity.guess(KEY, records),
    )


def test_predicted_sequences_are_correct_without_failures() -> None:
    identity = ProducerIdentity(count(7).__next__)
    for records, first in ((2, 0), (3, 2), (1, 5)):
        batch = sealed(identity, records)
        stamped = identity.stamped(KEY, batch, None)
        assert stamped is batch and (stamped.producer_id, stamped.base_sequence) == (7, first)
        identity.written(KEY, stamped)


def test_batches_of_one_request_get_consecutive_sequences() -> None:
    identity = ProducerIdentity(count().__next__)
    first, second = sealed(identity, 2), sealed(identity)
    sent = identity.stamped(KEY, first, None)
    assert identity.stamped(KEY, second, sent) is second


def test_sequences_of_a_rejected_batch_are_reused_by_later_batches() -> None:
    identity = ProducerIdentity(count().__next__)
    lost, behind, later = sealed(identity, 4), sealed(identity), sealed(identity)
    identity.stamped(KEY, lost, None)  # rejected as too large, so definitely not written
    assert not identity.expects(KEY, behind)
    again = identity.stamped(KEY, behind, None)
    assert again.base_sequence == 0 and again.crc != behind.crc and list(again.columns().values) == [b"x"]
    identity.written(KEY, again)
    assert identity.stamped(KEY, later, None).base_sequence == 1
    identity.written(KEY, identity.stamped(KEY, later, None))
    guessed = sealed(identity)
    assert identity.stamped(KEY, guessed, None) is guessed, "who is sealed from now on guesses right again"


def test_indefinite_failure_bumps_the_epoch_for_every_partition() -> None:
    identity = ProducerIdentity(count().__next__)
    other = ("t", 1)
    for key in (KEY, other):
        identity.written(key, identity.stamped(key, sealed(identity), None))
    identity.in_doubt()
    for key in (KEY, other):
        stamped = identity.stamped(key, sealed(identity), None)
        assert (stamped.producer_epoch, stamped.base_sequence) == (1, 0)
        assert identity.expects(key, stamped) and not identity.is_of_former_epoch(stamped)
        identity.written(key, stamped)
    assert identity.stamped(KEY, sealed(identity), None).base_sequence == 1


def test_late_response_does_not_restore_the_previous_epoch() -> None:
    identity = ProducerIdentity(count().__next__)
    late = identity.stamped(KEY, sealed(identity), None)
    identity.in_doubt()
    assert identity.is_of_former_epoch(late)
    identity.written(KEY, late)
    stamped = identity.stamped(KEY, sealed(identity), None)
    assert (stamped.producer_epoch, stamped.base_sequence) == (1, 0)


def test_exhausted_epoch_gets_a_new_producer_id() -> None:
    identity = ProducerIdentity(count(7).__next__)
    identity.producer_epoch = PRODUCER_EPOCH_MAX
    identity.in_doubt()
    assert (identity.producer_id, identity.producer_epoch) == (8, 0)


def test_sequences_wrap() -> None:
    identity = ProducerIdentity(count().__next__)
    assert identity.guess(KEY, LAST) == 0
    identity.written(KEY, sealed(identity).with_producer(0, 0, LAST - 1))
    stamped = identity.stamped(KEY, sealed(identity, 2), None)
    assert (stamped.base_sequence, stamped.last_sequence) == (LAST, 0)
    identity.written(KEY, stamped)
    assert identity.stamped(KEY, sealed(identity), None).base_sequence == 1
