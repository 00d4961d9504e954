"""The warning for a group that handles both a dead letter's original and its resent copy."""

import pytest

from streamlog import TopicPartition
from streamlog.client.groups import replays
from streamlog.connectors import resend
from tests.client.groups.runners import opened, run, send
from tests.support.backend_kinds import KINDS, cluster_of_kind
from tests.support.named_warnings import warnings_as_errors

WARNING = "resent-record-repeats"


class Billing:
    """A group that has failed on one payment, whose letter was then resent."""

    def __init__(self, cluster, amounts=(800, 50, 7), method="run"):
        self.cluster = cluster
        self.method = method
        self.payments = cluster.declare_topic("payments", key=int, value=int, partitions=2)
        with cluster.producer() as producer:
            for amount in amounts:
                producer.send(self.payments, amount, key=1, partition=1, timestamp=1_700_000_000_000)
            producer.send(self.payments, 1, key=2, partition=0)
        self.total(failing=[1])
        resend(cluster, "dead")

    def reset(self, to="earliest"):
        self.cluster.consumer_group("billing", [self.payments]).reset_offsets(to)

    def total(self, name="billing", failing=(), **options):
        amounts = []

        def add(given):
            records = given if isinstance(given, list) else [given]
            if any(record.partition == 1 and record.offset in failing for record in records):
                raise ValueError("a bug")
            amounts.extend(record.value for record in records)

        group = self.cluster.consumer_group(name, [self.payments])
        getattr(group, self.method)(add, dead_letters="dead", stop_at_end=True, **options)
        return sum(amounts)


@pytest.mark.parametrize(("kind", "method"), [*((kind, "run") for kind in KINDS), ("owner", "run_batches")])
def test_replay_warns_and_a_new_group_counts_once(tmp_path, kind, method):
    with cluster_of_kind(kind, tmp_path) as cluster:
        with warnings_as_errors():
            billing = Billing(cluster, method=method)
            assert billing.total() == 50
            assert billing.total("billing-2") == 858
        billing.reset()
        with warnings_as_errors(WARNING):
            assert billing.total(max_poll_records=2, workers=1) == 908


@pytest.mark.parametrize("way", ["run", "process", "aio run", "aio process"])
def test_letter_that_is_resent_after_the_replay_warns(way):
    with opened() as cluster:
        send(cluster, 2)
        with warnings_as_errors():
            run(way, cluster, lambda record: 1 / int(record.value) and None, dead_letters="dead")
            cluster.consumer_group("connect-g").reset_offsets("earliest")
            run(way, cluster, lambda record: None)
            resend(cluster, "dead")
        with warnings_as_errors(WARNING):
            run(way, cluster, lambda record: None)


@pytest.mark.parametrize("failing", [1, 3], ids=["original", "copy"])
def test_no_warning_if_either_fails_in_the_replay(cluster, failing):
    billing = Billing(cluster)
    billing.reset()
    with warnings_as_errors():
        assert billing.total(failing=[failing]) == 858


def test_no_warning_if_the_replay_starts_after_the_original(cluster):
    billing = Billing(cluster)
    billing.reset({TopicPartition("payments", 1): 2})
    with warnings_as_errors():
        assert billing.total() == 57


def test_identical_record_is_not_taken_for_the_original(cluster):
    with warnings_as_errors():
        assert Billing(cluster, (50, 50, 50)).total() == 50


def test_offsets_between_two_tenures_may_have_failed_in_another_process():
    handled = replays.HandledOffsets()
    for first, last, tenure in [(0, 1, "a"), (3, 4, "a"), (8, 9, "b")]:
        handled.add(first, last, tenure)
    assert [offset for offset in range(11) if offset in handled] == [0, 1, 2, 3, 4, 8, 9]
