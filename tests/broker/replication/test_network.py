"""The network between brokers: partitions, delays, message loss and argument validation."""

import random
from typing import Any

import pytest

from streamlog.broker.replication.network import METADATA, Network, down
from streamlog.errors import ConfigError


def network(brokers: int = 3, seed: int = 1) -> Network:
    return Network(lambda: list(range(brokers)), random.Random(seed))


def test_new_network_has_no_faults() -> None:
    made = network()
    assert made.is_perfect and made.is_prompt(0, 1) and not made.is_cut(0, METADATA)
    assert repr(made) == "<Network perfect>"


def test_partition_separates_groups_and_metadata_stays_with_the_largest() -> None:
    made = network()
    made.partition({0}, {1, 2})
    assert made.is_cut(0, 1) and made.is_cut(2, 0) and not made.is_cut(1, 2)
    assert made.is_cut(0, METADATA) and not made.is_cut(1, METADATA)
    made.heal()
    assert made.is_perfect and not made.is_cut(0, 1)


@pytest.mark.parametrize(
    ("groups", "keeps"),
    [(({2, 3}, {0, 1}), 0), (({1}, {0}), 0), (({0}, {1, METADATA}), 1), (({3}, {1, 2}), 1)],
)
def test_partition_decides_which_group_reaches_the_metadata(groups: Any, keeps: int) -> None:
    """An explicit placement wins. Among groups of equal size, the one with the lowest broker ID wins."""
    made = network(4)
    made.partition(*groups)
    for group in groups:
        for node in group - {METADATA}:
            assert made.is_cut(node, METADATA) is (keeps not in group)


def test_broker_in_no_group_keeps_all_its_links() -> None:
    made = network(4)
    made.partition({0}, {1})
    assert not made.is_cut(0, 3) and not made.is_cut(3, 1) and not made.is_cut(3, METADATA)


def test_delay_slows_only_its_link_and_loses_no_messages() -> None:
    made = network()
    made.delay(0, 1, ms=50)
    assert not made.is_prompt(1, 0) and made.is_prompt(0, 2) and not made.is_cut(0, 1)
    assert (made.delay_ms(0, 1), made.delay_ms(0, 2)) == (50, 0) and not made.loses(0, 1)
    made.delay(0, 1, ms=0)
    assert made.is_perfect


def test_drop_loses_the_given_fraction_of_messages() -> None:
    made = network()
    made.drop(0, 1, 0.25)
    arrived = sum(not made.loses(0, 1) for _ in range(2000))
    assert 1400 < arrived < 1600 and made.messages_lost == 2000 - arrived
    made.drop(0, 1)
    assert made.is_cut(0, 1) and made.loses(1, 0)


def test_listeners_are_notified_of_changes() -> None:
    made, told = network(), []
    made.on_change.append(lambda: told.append(made.is_perfect))
    made.partition({0}, {1})
    made.heal()
    assert told == [False, True]


@pytest.mark.parametrize(
    ("call", "says"),
    [
        (lambda n: n.partition({0}), "two or more groups"),
        (lambda n: n.partition({0}, set()), "two or more groups"),
        (lambda n: n.partition(0, METADATA), r"partition\(0, 'metadata'\): expected two or more groups"),
        (lambda n: n.partition({0}, METADATA), "two or more groups"),
        (lambda n: n.partition({0}, {0, 1}), "in two groups"),
        (lambda n: n.partition({0}, {7}), "unknown broker 7; valid nodes: 0, 1, 2"),
        (lambda n: n.delay(0, 0, 5), "two different nodes"),
        (lambda n: n.delay(0, 1, -1), "expected an integer from 0 to"),
        (lambda n: n.delay(0, "controller", 5), "unknown broker 'controller'"),
        (lambda n: n.drop(0, 1, 1.5), "expected a number from 0 to 1"),
        (lambda n: n.drop(0, True), "unknown broker True"),
    ],
)
def test_invalid_arguments_raise_config_error(call: Any, says: str) -> None:
    made = network()
    with pytest.raises(ConfigError, match=says):
        call(made)
    assert made.is_perfect


def test_repr_lists_the_faults() -> None:
    made = network()
    made.partition({0}, {1, 2})
    made.delay(1, 2, 5)
    made.drop(0, 2, 0.5)
    assert repr(made) == "<Network 0, 1/2/metadata, 1-2 5 ms, 0-2 drops 0.5>"


def test_broker_down_error_explains_how_to_start_the_broker() -> None:
    assert "cluster.brokers[2].start()" in str(down(2)) and down(2).retriable
