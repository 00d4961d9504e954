"""Manual leader elections, per-partition errors, and rebalancing to preferred leaders."""

import pytest

from streamlog.core.cluster.cluster_image import ClusterImage
from streamlog.core.cluster.elections import elect_leaders, election_of, imbalanced_partitions
from streamlog.core.cluster.partition_changes import Election
from streamlog.errors import InvalidRequestError
from tests.core.clusters import add_topic, changed_topics, cluster, digits, partition, take

# There is one partition, and broker 3 is fenced. The errors are listed in order of precedence.
CASES = """
leader replicas isr partition | election  | error
0      012      012 9         | preferred | UnknownTopicOrPartitionError
0      012      012 0         | preferred | ElectionNotNeededError
2      012      012 0         | unclean   | ElectionNotNeededError
2      012      12  0         | preferred | PreferredLeaderNotAvailableError
0      302      02  0         | preferred | PreferredLeaderNotAvailableError
-      302      3   0         | preferred | PreferredLeaderNotAvailableError
-      3        3   0         | unclean   | EligibleLeadersNotAvailableError
2      012      012 0         | preferred | 0:012
-      302      3   0         | unclean   | 0:0
"""


@pytest.mark.parametrize("row", CASES.strip().splitlines()[1:])
def test_election_errors_follow_the_order_of_precedence(row: str) -> None:
    given, election, expected = (cell.strip() for cell in row.split("|"))
    leader, replicas, isr, number = given.split()
    image = cluster(partition(leader, replicas, isr), fenced="3")
    requested = ("t", int(number))
    outcome = elect_leaders(image, [requested, requested], election)
    take(image, outcome.records)
    if ":" in expected:
        after = image.partition("t", 0)
        assert (f"{after.leader}:{digits(after.isr)}", outcome.errors) == (expected, {})
        assert after.is_recovering == (election == "unclean")
    else:
        assert outcome.records == []
        assert {where: type(error).__name__ for where, error in outcome.errors.items()} == {
            requested: expected
        }


def test_one_rejected_partition_does_not_stop_the_others() -> None:
    image = cluster(partition("1", "01", "01"), partition("1", "01", "1"), partition("0", "01", "01"))
    outcome = elect_leaders(image, [("t", 2), ("nix", 0), ("t", 0), ("t", 1)], Election.PREFERRED)
    assert changed_topics(outcome.records) == [("t", 0)]
    assert {where: error.code for where, error in outcome.errors.items()} == {
        ("t", 2): 84,
        ("nix", 0): 3,
        ("t", 1): 80,
    }


def test_electing_all_partitions_reports_no_error_for_those_that_need_no_election() -> None:
    image = cluster(partition("1", "01", "01"), partition("1", "01", "1"), partition("0", "01", "01"))
    outcome = elect_leaders(image, None, "preferred")
    assert changed_topics(outcome.records) == [("t", 0)]
    assert list(outcome.errors) == [("t", 1)]


@pytest.mark.parametrize("election", ["online", Election.ONLINE, "", None, "PREFERRED"])
def test_clients_cannot_request_other_election_types(election: str) -> None:
    with pytest.raises(InvalidRequestError, match="'preferred' or 'unclean'"):
        elect_leaders(cluster(partition("0", "01", "01")), None, election)
    assert election_of("unclean") is Election.UNCLEAN


# -- rebalancing to preferred leaders ------------------------------------------------------------------------


def imbalanced(lost: int, kept: int, **cluster_options: str) -> ClusterImage:
    """Return an image where broker 0 is preferred for `lost + kept` partitions and leads `kept` of them."""
    partitions = [partition("1", "01", "01")] * lost + [partition("0", "01", "01")] * kept
    return cluster(*partitions, **cluster_options)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("lost", "kept", "percentage", "expected_moves"),
    [
        (0, 10, 0, 0),
        (1, 9, 0, 1),
        (1, 9, 9, 1),
        (1, 9, 10, 0),
        (2, 8, 10, 2),
        (10, 0, 99, 10),
        (10, 0, 100, 0),
    ],
)
def test_leadership_is_rebalanced_above_the_imbalance_percentage(
    lost: int, kept: int, percentage: int, expected_moves: int
) -> None:
    image = imbalanced(lost, kept)
    assert imbalanced_partitions(image, percentage) == [("t", number) for number in range(expected_moves)]
    take(image, elect_leaders(image, imbalanced_partitions(image, percentage), "preferred").records)
    assert imbalanced_partitions(image, percentage) == []


def test_imbalance_is_computed_per_broker() -> None:
    image = imbalanced(1, 0)
    add_topic(image, "u", [partition("1", "12", "12")] * 19 + [partition("2", "12", "12")])
    assert imbalanced_partitions(image, 10) == [("t", 0)]
    assert imbalanced_partitions(image, 4) == [("t", 0), ("u", 19)]


def test_only_partitions_with_an_electable_preferred_leader_are_rebalanced() -> None:
    image = cluster(
        partition("1", "31", "1"),  # the preferred leader is fenced
        partition("1", "01", "1"),  # not in sync
        partition("1", "012", "01", "-", "2"),  # being reassigned
        partition("1", "01", "01"),
        fenced="3",
    )
    assert imbalanced_partitions(image, 0) == [("t", 3)]
