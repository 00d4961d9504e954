"""Deliveries in flight in the dispatcher complete exactly once and respect their timeouts."""

from streamlog.broker.requests.api import Produce, Produced, Retrying
from streamlog.broker.turns.pending import Pending
from streamlog.cluster.deliveries import Delivery, Item, decide, expired, is_leader_error, overdue_error
from streamlog.errors import (
    LeaderNotAvailableError,
    NetworkError,
    NotEnoughReplicasError,
    NotLeaderOrFollowerError,
)
from streamlog.format.batch import seal_columnar

KEY = ("t", 0)
BATCH = seal_columnar(None, [b"a", b"b"], timestamps=1)


def items_of(count: int = 1, now_ms: int = 1_000) -> list[Item]:
    retrying = Retrying(delivery_timeout_ms=500, request_timeout_ms=100)
    produce = Produce([("t", number, BATCH) for number in range(count)], retrying=retrying)
    return Delivery.of(Pending(produce), produce, now_ms)


def test_delivery_completes_once_when_its_last_result_arrives() -> None:
    items = items_of(2)
    two = items[0].delivery
    told: list[Pending] = []
    two.pending.on_done = told.append
    decide(items[1], Produced(7, -1, 0))
    assert not two.pending.done and not told
    decide(items[0], Produced(3, -1, 0))
    assert [produced.base_offset for produced in two.pending.reply] == [3, 7] and told == [two.pending]


def test_unsent_item_times_out_with_its_last_error() -> None:
    [item] = items_of()
    assert overdue_error(KEY, item, 1_499) is None
    assert isinstance(overdue_error(KEY, item, 1_500), LeaderNotAvailableError)
    item.error = NotEnoughReplicasError("two")
    assert overdue_error(KEY, item, 1_500) is item.error


def test_unanswered_request_fails_at_the_request_or_delivery_timeout() -> None:
    [item] = items_of()
    item.request = Pending(None)
    # The second request is sent shortly before the delivery timeout.
    for item.sent_ms, end_ms in ((1_200, 1_300), (1_450, 1_500)):
        assert overdue_error(KEY, item, end_ms - 1) is None
        error = overdue_error(KEY, item, end_ms)
        assert isinstance(error, NetworkError) and error.indefinite


def test_unanswered_retry_reports_the_previous_response() -> None:
    [item] = items_of()
    item.request, item.sent_ms, item.error = Pending(None), 1_499, NotEnoughReplicasError("only one replica")
    error = overdue_error(KEY, item, 1_500)
    assert "only one replica" in str(error) and error.indefinite


def test_delivery_timeout_error_includes_the_last_error() -> None:
    [item] = items_of()
    item.error, item.attempts = NotEnoughReplicasError("two of three"), 4
    error = expired(item, KEY)
    assert "2 records for t-0" in str(error) and "4 attempts; last error: two of three" in str(error)
    assert error.__cause__ is item.error


def test_only_leader_and_network_errors_indicate_a_leader_change() -> None:
    assert all(
        is_leader_error(kind("x"))
        for kind in (NotLeaderOrFollowerError, LeaderNotAvailableError, NetworkError)
    )
    assert not is_leader_error(NotEnoughReplicasError("x"))
