"""Client quotas: precedence and validation."""

import pytest

from streamlog.core.access.client_quotas import Alteration, Quota, decide_alter, find_quota
from streamlog.core.cluster.access_records import ClientQuotas, ClientQuotasChanged
from streamlog.core.cluster.cluster_image import ClusterImage
from streamlog.errors import InvalidRequestError

PRODUCER = "producer_byte_rate"
CONSUMER = "consumer_byte_rate"

# Kafka's order of precedence. Each pair is the quota's entity and the entity that shares the limit.
LEVELS = [
    (("alice", "etl"), ("alice", "etl")),
    (("alice", ""), ("alice", "etl")),
    (("alice", None), ("alice", "")),
    (("", "etl"), ("alice", "etl")),
    (("", ""), ("alice", "etl")),
    (("", None), ("alice", "")),
    ((None, "etl"), ("", "etl")),
    ((None, ""), ("", "etl")),
]


@pytest.mark.parametrize("first", range(len(LEVELS)))
def test_most_specific_quota_applies(first: int) -> None:
    quotas = {entity: {PRODUCER: float(rank)} for rank, (entity, _) in enumerate(LEVELS) if rank >= first}
    assert find_quota(quotas, PRODUCER, "alice", "etl") == Quota(float(first), *LEVELS[first][1])


def test_entry_without_the_requested_limit_is_skipped() -> None:
    quotas = {
        ("alice", "etl"): {CONSUMER: 1.0},
        ("bob", None): {PRODUCER: 2.0},
        (None, "etl"): {PRODUCER: 3.0},
    }
    assert find_quota(quotas, PRODUCER, "alice", "etl") == Quota(3.0, "", "etl")
    assert find_quota(quotas, PRODUCER, "alice", "other") is None


def altered(image: ClusterImage, *alterations: Alteration) -> list[bool]:
    """Apply the alterations and return whether each one succeeded."""
    records, errors = decide_alter(image, alterations)
    for record in records:
        image.apply(record)
    assert all(error is None or isinstance(error, InvalidRequestError) for error in errors)
    return [error is None for error in errors]


def test_alteration_keeps_the_limits_that_it_does_not_name() -> None:
    image = ClusterImage()
    assert altered(image, Alteration("alice", None, {PRODUCER: 1.0, CONSUMER: 2.0})) == [True]
    assert altered(image, Alteration("alice", None, {PRODUCER: 3.0})) == [True]
    assert image.client_quotas == {("alice", None): {PRODUCER: 3.0, CONSUMER: 2.0}}
    assert altered(image, Alteration("alice", None, {PRODUCER: None})) == [True]
    assert image.client_quotas == {("alice", None): {CONSUMER: 2.0}}
    assert altered(image, Alteration("alice", None, {CONSUMER: None})) == [True]
    assert image.client_quotas == {}


def test_no_op_alteration_writes_no_record() -> None:
    image = ClusterImage()
    image.apply(ClientQuotasChanged([ClientQuotas("alice", None, {PRODUCER: 1.0})]))
    same = [Alteration("alice", None, {PRODUCER: 1.0}), Alteration("bob", None, {PRODUCER: None})]
    assert decide_alter(image, same) == ([], [None, None])


@pytest.mark.parametrize(
    ("user", "client_id", "changes"),
    [
        (None, None, {PRODUCER: 1.0}),
        ("alice", None, {"producer_byte_rat": 1.0}),
        ("alice", None, {"controller_mutation_rate": 1.0}),
        (7, None, {PRODUCER: 1.0}),
        ("\udcff", None, {PRODUCER: 1.0}),
        ("alice", None, {PRODUCER: True}),
        ("alice", None, {PRODUCER: 2**63}),
        ("alice", None, {PRODUCER: 10**400}),
        ("alice", None, {PRODUCER: "1"}),
        ("alice", None, {PRODUCER: 0.0}),
        ("alice", None, {PRODUCER: -1.0}),
        ("alice", None, {PRODUCER: 1.5}),
        ("alice", None, {"request_percentage": float("nan")}),
        ("alice", None, {"request_percentage": float("inf")}),
    ],
)
def test_invalid_alteration_does_not_affect_the_others(
    user: str | None, client_id: str | None, changes: dict[str, float | None]
) -> None:
    image = ClusterImage()
    right = Alteration("bob", "", {"request_percentage": 1.5})
    assert altered(image, right, Alteration(user, client_id, changes)) == [True, False]
    assert image.client_quotas == {("bob", ""): {"request_percentage": 1.5}}


def test_integer_limits_are_stored_as_floats() -> None:
    image = ClusterImage()
    assert altered(image, Alteration("alice", None, {PRODUCER: 1_000})) == [True]
    assert isinstance(image.client_quotas["alice", None][PRODUCER], float)


def test_duplicate_entity_in_one_request_is_rejected() -> None:
    one = Alteration("alice", None, {PRODUCER: 1.0})
    assert altered(ClusterImage(), one, Alteration("alice", "", {PRODUCER: 1.0}), one) == [True, True, False]
