"""Faults reach the requests of a handler, and not the description that its run stores."""

import pytest

import streamlog
from streamlog.errors import PolicyViolationError
from streamlog.testing import Faults


def test_the_next_produce_is_the_handlers():
    with streamlog.open(":memory:") as cluster:
        orders, emails = (
            cluster.declare_topic(name, value=str, partitions=2) for name in ("orders", "emails")
        )
        orders.write("tea")
        Faults(cluster).fail_next("Produce", PolicyViolationError)
        with pytest.raises(PolicyViolationError):
            cluster.consumer_group("billing", [orders]).run(
                lambda order: emails.write(order.value), stop_at_end=True
            )
