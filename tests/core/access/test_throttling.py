"""Throttle times: values that match Kafka's, and properties that hold for any client behavior."""

import random

import pytest

from streamlog.core.access.client_quotas import Quotas
from streamlog.core.access.throttling import USAGES_MAX, Throttling, Usage

PRODUCER = "producer_byte_rate"
QUOTA = 1_000


def usage(name: str = PRODUCER) -> Usage:
    return Usage(name, QUOTA)


def test_burst_of_ten_seconds_of_quota_passes_and_the_excess_is_throttled() -> None:
    one = usage()
    assert one.charge(10 * QUOTA, 5) == 0
    assert one.charge(300, 5) == 300
    assert one.rate(5) == 1_030
    # From Kafka's ClientQuotaManagerTest: 400 per second for ten seconds, then 2,300 at 10.5 s.
    known = Usage(PRODUCER, 500)
    assert [known.charge(400, second * 1_000) for second in range(10)] == [0] * 10
    assert known.charge(2_300, 10_500) == 2_100  # 600 per second is 20% over the quota; 20% of 10.5 s


def test_request_percentage_throttle_is_capped_at_one_second() -> None:
    assert usage("request_percentage").charge(100 * QUOTA, 0) == 1_000


def test_throttle_time_fits_the_response_field() -> None:
    assert Usage(PRODUCER, 1).charge(1e9, 0) == 2**31 - 1
    assert Usage("request_percentage", 1e-320).charge(1, 0) == 1_000


def test_charge_tolerates_a_timestamp_earlier_than_the_previous_one() -> None:
    one = usage()
    one.charge(11 * QUOTA, 5)
    assert one.charge(0, 3) == 1_000


def test_samples_expire_from_the_window() -> None:
    one = usage()
    one.throttled(one.charge(50 * QUOTA, 0), 0)
    assert one.rate(10_999) > QUOTA
    assert one.throttle_times(10_999) == [40_000]
    assert one.rate(11_000) == 0
    assert one.throttle_times(11_000) == []
    assert one.charge(10 * QUOTA, 11_000) == 0


def test_remaining_quota_is_not_throttled() -> None:
    one = usage()
    one.charge(8 * QUOTA, 0)
    assert one.left(500) == 2 * QUOTA
    assert one.charge(2 * QUOTA, 500) == 0
    assert one.charge(2 * QUOTA, 500) > 0
    assert one.left(500) == 0


@pytest.mark.parametrize("seed", range(40))
def test_client_that_obeys_throttle_times_achieves_its_quota(seed: int) -> None:
    rng = random.Random(seed)
    largest = rng.choice([10, 300, QUOTA, 7 * QUOTA, 21 * QUOTA, 80 * QUOTA])
    pause_ms_max = rng.choice([0, 3, 400, 4_000, 12_000])
    times = 1 if largest <= QUOTA else 2
    one = usage()
    now_ms = total = 0
    while now_ms < 300_000:
        amount = rng.choice([largest, rng.randint(1, largest)])
        total += amount
        assert total <= times * (QUOTA * now_ms / 1_000 + 10 * QUOTA) + amount, (now_ms, amount)
        recent = one.rate(now_ms) * 10
        waits_ms = one.charge(amount, now_ms)
        assert waits_ms == 0 or recent + amount > 10 * QUOTA - 1
        now_ms += waits_ms + rng.randint(0, pause_ms_max)
    if not pause_ms_max:
        assert total > 0.95 * QUOTA * now_ms / 1_000  # and it gets nearly the whole quota


def test_clients_covered_by_one_quota_share_a_usage() -> None:
    quotas: Quotas = {("alice", None): {PRODUCER: 10.0}, ("", ""): {PRODUCER: 20.0}}
    throttling = Throttling(lambda: quotas)
    of_alice = throttling.usage(PRODUCER, "alice", "a", 0)
    assert of_alice is not None
    assert throttling.usage(PRODUCER, "alice", "b", 0) is of_alice
    assert throttling.usage(PRODUCER, "bob", "a", 0) is not throttling.usage(PRODUCER, "bob", "b", 0)
    assert throttling.usage("consumer_byte_rate", "alice", "a", 0) is None
    assert list(throttling.usages) == [
        (PRODUCER, "alice", ""),
        (PRODUCER, "bob", "a"),
        (PRODUCER, "bob", "b"),
    ]


def test_changed_quota_applies_to_earlier_usage() -> None:
    quotas = {("alice", None): {PRODUCER: 1_000.0}}
    throttling = Throttling(lambda: quotas)
    before = throttling.usage(PRODUCER, "alice", "a", 0)
    assert before is not None
    assert before.charge(5_000, 0) == 0
    quotas = {("alice", None): {PRODUCER: 100.0}}
    after = throttling.usage(PRODUCER, "alice", "a", 0)
    assert after is before
    assert after.charge(0, 0) == 40_000


def test_usages_stay_bounded_with_many_client_ids() -> None:
    throttling = Throttling(lambda: {(None, ""): {PRODUCER: 1.0}})
    for now_ms in range(3 * USAGES_MAX):
        one = throttling.usage(PRODUCER, "u", f"client-{now_ms}", now_ms)
        assert one is not None
        one.charge(1, now_ms)
    assert len(throttling.usages) < USAGES_MAX + 12_000


def test_idle_usages_and_usages_without_a_quota_are_evicted() -> None:
    quotas: Quotas = {entity: {PRODUCER: 10.0} for entity in (("alice", None), (None, "etl"), ("", ""))}
    throttling = Throttling(lambda: quotas)
    for user, client_id in (("alice", ""), ("alice", "a"), ("bob", "etl"), ("bob", "")):
        one = throttling.usage(PRODUCER, user, client_id, 0)
        assert one is not None
        one.charge(1, 0)
    all_keys = [(PRODUCER, "alice", ""), (PRODUCER, "bob", "etl"), (PRODUCER, "bob", "")]
    throttling.evict_unused(11_000)
    assert list(throttling.usages) == all_keys
    quotas = {("alice", None): {PRODUCER: 5.0}, ("bob", None): {"consumer_byte_rate": 5.0}}
    throttling.evict_unused(11_000)
    assert list(throttling.usages) == all_keys[:1]
    throttling.evict_unused(3_600_000)
    assert not throttling.usages


@pytest.mark.parametrize("seed", range(20))
def test_active_usage_with_a_quota_is_never_evicted(seed: int) -> None:
    rng = random.Random(seed)
    names = (None, "", "a", "b")
    quotas = {
        (user, client_id): {PRODUCER: 1.0}
        for user in names
        for client_id in names
        if (user, client_id) != (None, None) and rng.random() < 0.3
    }
    throttling = Throttling(lambda: quotas)
    for user in ("a", "b", "c"):
        for client_id in ("", "a", "b", "c"):
            if one := throttling.usage(PRODUCER, user, client_id, 0):
                one.charge(1, 0)
    used = dict(throttling.usages)
    throttling.evict_unused(0)
    assert throttling.usages == used
