"""Kafka's recorded answers, and the differences from them that streamlog keeps."""

import json
from pathlib import Path
from typing import NamedTuple

from tests.laws.faults.scenarios import Answers

FILE = Path(__file__).with_name("answers.json")


class Difference(NamedTuple):
    """The answers in which streamlog differs from Kafka for one reason, by scenario."""

    answers: dict[str, Answers]
    only_own_clients: bool = False
    only_without_eligible_replicas: bool = False


# The keys are the subjects of the table "Under faults" in docs/differences-from-kafka.md, which gives the reasons.
ACCEPTED = {
    "Finding the next leader": Difference(
        {
            "send_times_out_before_a_crash_is_noticed": {"send": "ok"},
            "offset_commit_waits_at_an_isolated_coordinator": {"commit after the election": "ok"},
        },
        only_own_clients=True,
    ),
    "When a producer's call returns": Difference(
        {
            "acks_with_a_paused_leader": {"acks=0": "pending", "acks=0 later": "NOT_LEADER_FOR_PARTITION"},
            "commit_is_confirmed_without_the_marker_of_an_unavailable_partition": {
                "commit": "REQUEST_TIMED_OUT"
            },
        },
        only_own_clients=True,
    ),
    "Brokers in a Metadata response": Difference(
        {"metadata_after_offsets_were_added_to_a_transaction": {"listed brokers": "ABC"}}
    ),
    "Eligible leader replicas": Difference(
        {
            "eligible_follower_returns_first": {"leader with only B": None, "state": "leader A, ISR ABC"},
            "eligible_follower_is_preferred_to_a_crashed_leader": {
                "leader with only A": "A",
                "state": "leader A, ISR AB",
                "records": "axb",
            },
            "metadata_of_the_last_in_sync_replicas": {
                "eligible without B": "",
                "state without A": "no leader, ISR A",
                "eligible without A": "",
            },
        },
        only_without_eligible_replicas=True,
    ),
    "A committed offset after an unclean election": Difference(
        {"group_offset_is_past_the_end_after_an_unclean_election": {"with a reset": "x"}},
        only_own_clients=True,
    ),
    "Lowering `min.insync.replicas`": Difference({"min_isr_is_lowered": {"records after the change": "ab"}}),
}


def recorded() -> dict[str, Answers]:
    return json.loads(FILE.read_text(encoding="utf-8"))


def expected(scenario: str, *, own_clients: bool, eligible_leader_replicas: bool) -> Answers:
    """Return Kafka's answers, with the accepted differences that apply."""
    answers = recorded()[scenario]
    for difference in ACCEPTED.values():
        if difference.only_own_clients and not own_clients:
            continue
        if difference.only_without_eligible_replicas and eligible_leader_replicas:
            continue
        answers |= difference.answers.get(scenario, {})
    return answers
