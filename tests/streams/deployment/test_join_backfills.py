"""A backfill of a join reports late records only if a result lacks their pairs."""

import pytest

from streamlog import Streams
from tests.streams.scenes import HOUR, START, latest, send, warned

KEYS = "abcd"


def counting_pairs(cluster, writes_pairs):
    app = Streams(cluster, "shop")
    orders, payments = (app.stream(topic, key="str", value="json") for topic in ("orders", "payments"))
    pairs = orders.join(payments, lambda order, _: order, within="1m", store="pairs")
    pairs.group_by_key().count("counts").to("out")
    if writes_pairs:
        pairs.to("paid")
    return app


def load(cluster, time_ms):
    for topic in ("orders", "payments"):
        send(cluster, topic, [(key, 1, time_ms) for key in KEYS])


@pytest.mark.parametrize("store", ["pairs", "counts"])
@pytest.mark.parametrize("writes_pairs", [False, True])
def test_backfill_counts_every_pair(cluster, store, writes_pairs):
    load(cluster, START + 5 * HOUR)
    counting_pairs(cluster, writes_pairs).run(stop_at_end=True)
    load(cluster, START + HOUR)
    load(cluster, START)
    counting_pairs(cluster, writes_pairs).reset(store, include_late=True, publish=True)
    assert latest(cluster, "out") == dict.fromkeys(KEYS, 3)
    assert ("late-records" in warned()) == writes_pairs
