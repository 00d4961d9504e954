"""Kafka's rules for eligible leader replicas (KIP-966), as histories of one partition."""

import pytest

from streamlog.core.cluster.broker_states import (
    clear_elrs,
    controlled_shutdown,
    fence,
    register,
    replace_lost,
    unfence,
)
from streamlog.core.cluster.cluster_image import ClusterImage
from streamlog.core.cluster.elections import elect_leaders
from streamlog.core.cluster.isr_changes import Proposal, alter_partition
from streamlog.core.cluster.partition_changes import ElectionRules
from streamlog.core.cluster.reassignment import reassign
from tests.core.clusters import cluster, digits, ids, partition, take

# The replicas are 0, 1 and 2, and broker 0 leads. A result has the leader, the ISR, the ELR and the last known
# leader, and "unclean" if the leader has to recover. "crash" fences a broker that then restarts uncleanly.
HISTORIES = """
an ISR at the minimum has no ELR          | 2 | stop 2                                        | 0 01 - -
a follower that stops is eligible         | 2 | stop 2, stop 1                                | 0 0 1 -
a follower that lags is eligible          | 2 | isr 0                                         | 0 0 12 -
a crash is noticed only at the restart    | 2 | stop 2, crash 1                               | 0 0 1 -
a restart after a crash ends eligibility  | 2 | stop 2, crash 1, start 1                      | 0 0 - -
a clean restart does not                  | 2 | stop 2, stop 1, start 1                       | 0 0 1 -
reaching the minimum clears the ELR       | 2 | isr 0, isr 02                                 | 0 02 - -
growing below the minimum does not        | 3 | isr 0, isr 02                                 | 0 02 1 -
the minimum is capped at the replicas     | 5 | isr 0, isr 012                                | 0 012 - -
the ISR is preferred to the ELR           | 3 | isr 02, crash 0                               | 2 2 01 -
a running eligible replica takes over     | 2 | isr 0, crash 0                                | 1 1 02 -
the ISR can become empty                  | 2 | stop 2, stop 1, stop 0                        | - - 01 0
also with a minimum of one                | 1 | stop 2, stop 1, stop 0                        | - - 0 0
a replica that left earlier waits         | 2 | stop 2, stop 1, stop 0, start 2               | - - 01 0
the first eligible one to return leads    | 2 | stop 2, stop 1, stop 0, start 1               | 1 1 0 -
a leader that crashed waits               | 2 | stop 2, stop 1, crash 0, start 0              | - - 1 0
and then follows                          | 2 | stop 2, stop 1, crash 0, start 0, start 1     | 1 1 - -
the last known leader is the last resort  | 2 | stop 2, crash 1, crash 0, start 0, start 1    | 0 0 - - unclean
others wait for the last known leader     | 2 | stop 2, crash 1, crash 0, start 1, start 2    | - - 0 0
with a minimum of one it leads at once    | 1 | stop 2, stop 1, crash 0, start 0              | 0 0 - - unclean
an unclean election clears the ELR        | 2 | stop 2, stop 1, stop 0, start 2, unclean      | 2 2 - - unclean
a preferred election needs the ISR        | 3 | stop 0, start 0, preferred                    | 1 12 0 -
a new minimum clears the ELR              | 2 | isr 0, minimum                                | 0 0 - -
unless there is no leader                 | 2 | stop 2, stop 1, stop 0, minimum               | - - 01 0
a reassignment keeps the ELR              | 2 | stop 2, stop 1, move 03                       | 0 0 1 -
until it completes                        | 2 | stop 2, stop 1, move 03, isr 03               | 0 03 - -
canceling removes the added replicas      | 4 | stop 2, move 23, isr 013, isr 0, move -       | 0 0 21 -
canceling works without a leader          | 2 | stop 2, stop 1, stop 0, move 3, move -        | - - 01 0
canceling elects an eligible replica      | 2 | stop 2, move 23, isr 03, crash 0, move -      | - - 0 0
a lost store ends eligibility             | 2 | isr 0, lose 1                                 | 0 0 2 -
an eligible replica replaces a lost one   | 2 | stop 2, stop 1, lose 0                        | - - 1 1
a lost store is not the last resort       | 2 | stop 2, stop 1, crash 0, start 0, lose 0      | - - 1 1
"""
ROWS = [[cell.strip() for cell in line.split("|")] for line in HISTORIES.strip().splitlines()]


def play(image: ClusterImage, rules: ElectionRules, steps: list[str]) -> None:
    crashed = set()
    for step in steps:
        action, _, argument = step.partition(" ")
        brokers = ids(argument)
        match action:
            case "stop":
                take(image, controlled_shutdown(image, brokers[0], rules).records)
                take(image, fence(image, brokers, rules))
            case "crash":
                crashed.update(brokers)
                take(image, fence(image, brokers, rules))
            case "start":
                take(image, register(image, brokers[0], "again", rules, has_crashed=brokers[0] in crashed))
                take(image, unfence(image, brokers, rules))
            case "isr":
                now = image.partition("t", 0)
                epoch = image.brokers[now.leader].broker_epoch
                proposal = Proposal(
                    now.leader, epoch, "id-t", 0, now.leader_epoch, now.partition_epoch, brokers
                )
                take(image, alter_partition(image, proposal, rules).records)
            case "move":
                outcome = reassign(image, "t", {0: brokers or None}, rules)
                assert not outcome.errors
                take(image, outcome.records)
            case "minimum":
                take(image, clear_elrs(image.topics.values()))
            case "lose":
                take(image, replace_lost(image, brokers, None, rules))
            case _:
                take(image, elect_leaders(image, None, action, rules).records)


@pytest.mark.parametrize(
    ("min_isr", "steps", "expected"), [row[1:] for row in ROWS], ids=[row[0] for row in ROWS]
)
def test_history(min_isr: str, steps: str, expected: str) -> None:
    image = cluster(partition("0", "012", "012"))
    play(image, ElectionRules(min_isr=lambda topic: int(min_isr)), steps.split(", "))
    after = image.partition("t", 0)
    fields = ([after.leader], after.isr, after.elr, [after.last_known_leader])
    seen = " ".join(digits(broker for broker in field if broker >= 0) for field in fields)
    assert seen + " unclean" * after.is_recovering == expected


def test_eligible_replica_is_preferred_to_an_unclean_election() -> None:
    image = cluster(partition("0", "012", "02"))
    play(image, ElectionRules(lambda topic: True, lambda topic: 2), ["isr 0", "crash 0"])
    assert (image.partition("t", 0).leader, image.partition("t", 0).is_recovering) == (2, False)
