"""Tests that each transaction has exactly one identity, even if its begin or end is interrupted."""

from functools import partial
from typing import Any

import pytest

from streamlog.backends.local.transactional_identity import TransactionalIdentity
from streamlog.errors import IllegalStateError
from tests.broker.interrupting import KINDS, interrupted_at
from tests.client.transactions.helpers import cluster as cluster
from tests.client.transactions.helpers import fill, read


def test_each_transaction_starts_with_fresh_state() -> None:
    identity = TransactionalIdentity("t", 7, 0)
    assert [identity.guess(("out", 0), 3), identity.guess(("out", 0), 1)] == [0, 3] and identity.has_sent
    identity.partitions.add(("out", 0))
    identity.renew(7, 1)
    assert identity.stamp == (7, 1) and not identity.has_sent and not identity.partitions
    assert identity.guess(("out", 0), 1) == 0


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    "act", ["with", *[pytest.param(act, marks=pytest.mark.long) for act in ("commit", "enter")]]
)
def test_interrupt_at_any_point_propagates_and_preserves_exactly_once(
    cluster: Any, act: str, kind: type[BaseException]
) -> None:
    """Interrupt the begin, the commit, or the code after the commit's response.

    The producer either stays usable or raises an error that says to create a new one.
    """
    group = cluster.consumer_group("g", ["in"], enable_auto_commit=False)
    sent: list[bytes] = []
    producers = [cluster.producer(transactional_id="t")]

    def work() -> None:
        try:
            with producers[-1].transaction(consumer):
                forward()
        except IllegalStateError as error:
            assert "close the producer and create a new one" in str(error)
            producers[-1].close()
            producers.append(cluster.producer(transactional_id="t"))

    def forward() -> None:
        for record in consumer.poll(5, max_records=3):
            producers[-1].send("out", record.value)

    def interrupt_at(point: int) -> str | None:
        fill(cluster, 3)
        sent.extend([b"000", b"001", b"002"])
        transaction = producers[-1].transaction(consumer)
        if act == "enter":
            return interrupted_at(point, transaction.__enter__, kind, must_raise=True)
        transaction.__enter__()
        forward()
        ending = partial(transaction.__exit__, None, None, None) if act == "with" else transaction.commit
        return interrupted_at(point, ending, kind, must_raise=True)

    with group.consumer() as consumer:
        fill(cluster, 1)
        sent.append(b"000")
        work()  # run the one-time setup first
        point = 0
        while (location := interrupt_at(point + 1)) is not None:
            while sum(group.lag().values()):
                work()
            assert read(cluster) == sorted(sent), location
            point += 7 if point > 20 else 1
        producers[-1].close()
    assert point > 5
    assert len(producers) < 15, "only an interrupt at the start of the call leaves the transaction open"
