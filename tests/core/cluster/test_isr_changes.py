"""AlterPartition: the compare-and-swap, its errors in Kafka's order, and completing reassignments."""

import msgspec
import pytest

from streamlog.core.cluster.cluster_image import ClusterImage
from streamlog.core.cluster.isr_changes import Alteration, Proposal, alter_partition
from streamlog.errors import StreamlogError
from tests.core.clusters import EPOCHS, allow, cluster, digits, ids, partition, take

LEADER_EPOCH, PARTITION_EPOCH = EPOCHS


def proposal(isr: str, broker_id: int = 0, **fields: object) -> Proposal:
    given = Proposal(broker_id, 1, "id-t", 0, LEADER_EPOCH, PARTITION_EPOCH, ids(isr))
    return msgspec.structs.replace(given, **fields)


def propose(image: ClusterImage, requested: Proposal) -> Alteration:
    alteration = alter_partition(image, requested)
    take(image, alteration.records)
    assert alteration.partition == image.partition("t", 0)
    return alteration


# Each row fixes the reason that the previous row was rejected. Partition t-0 has leader 0, replicas 01234,
# ISR 01, leader epoch 5 and partition epoch 9. Broker 3 is fenced, broker 4 is shutting down, and all broker
# epochs are 1. The "recovering" column belongs to the proposal; "-" means empty.
REFUSED = """
broker epoch topic number leader_epoch partition_epoch isr    recovering seen | error
1      7     id-x  7      6            8               -      yes        -    | StaleBrokerEpochError
8      1     id-x  7      6            8               -      yes        -    | StaleBrokerEpochError
1      1     id-x  7      6            8               -      yes        -    | UnknownTopicIdError
1      1     id-t  7      6            8               -      yes        -    | UnknownTopicOrPartitionError
1      1     id-t  0      6            8               -      yes        -    | NotControllerError
1      1     id-t  0      4            10              -      yes        -    | NotControllerError
1      1     id-t  0      4            8               -      yes        -    | FencedLeaderEpochError
1      1     id-t  0      5            8               -      yes        -    | InvalidRequestError
0      1     id-t  0      5            8               -      yes        -    | InvalidUpdateVersionError
0      1     id-t  0      5            9               -      yes        -    | InvalidRequestError
0      1     id-t  0      5            9               0110   yes        -    | InvalidRequestError
0      1     id-t  0      5            9               035    yes        -    | InvalidRequestError
0      1     id-t  0      5            9               13     yes        -    | InvalidRequestError
0      1     id-t  0      5            9               013    yes        -    | InvalidRequestError
0      1     id-t  0      5            9               0      yes        -    | InvalidRequestError
0      1     id-t  0      5            9               013    no         -    | IneligibleReplicaError
0      1     id-t  0      5            9               014    no         -    | IneligibleReplicaError
0      1     id-t  0      5            9               012    no         2    | IneligibleReplicaError
0      1     id-t  0      5            9               012    no         1    | -
"""


@pytest.mark.parametrize("row", REFUSED.strip().splitlines()[1:])
def test_proposal_errors_follow_the_order_of_precedence(row: str) -> None:
    given, expected = row.split("|")
    broker, epoch, topic_id, number, leader_epoch, partition_epoch, isr, recovering, seen = given.split()
    image = cluster(partition("0", "01234", "01"), brokers="012345", fenced="3", leaving="4")
    requested = Proposal(
        int(broker),
        int(epoch),
        topic_id,
        int(number),
        int(leader_epoch),
        int(partition_epoch),
        ids(isr),
        recovering == "yes",
        {} if seen == "-" else {2: int(seen)},
    )
    if expected.strip() == "-":
        assert propose(image, requested).partition.isr == ids(isr)
        return
    before = image.checkpoint()
    with pytest.raises(StreamlogError) as caught:
        alter_partition(image, requested)
    assert type(caught.value).__name__ == expected.strip()
    assert image.checkpoint() == before


@pytest.mark.parametrize("isr", ["0", "01", "012", "20"])
def test_the_isr_shrinks_and_grows_without_a_new_leader_epoch(isr: str) -> None:
    image = cluster(partition("0", "012", "01"))
    alteration = propose(image, proposal(isr))
    after = alteration.partition
    assert (digits(after.isr), after.leader, after.leader_epoch) == (isr, 0, LEADER_EPOCH)
    assert after.partition_epoch == PARTITION_EPOCH + (isr != "01")
    assert alteration.error is None


def test_of_two_proposals_with_the_same_partition_epoch_one_wins() -> None:
    image = cluster(partition("0", "012", "01"))
    propose(image, proposal("012"))
    with pytest.raises(StreamlogError) as caught:
        alter_partition(image, proposal("0"))
    assert (caught.value.code, caught.value.partition_epoch) == (95, PARTITION_EPOCH + 1)
    propose(image, proposal("0", partition_epoch=PARTITION_EPOCH + 1))


def test_uncleanly_elected_leader_reports_when_it_has_recovered() -> None:
    image = cluster(partition("0", "012", "0", recovering=True))
    assert propose(image, proposal("0", is_recovering=True)).records == []
    with pytest.raises(StreamlogError, match="recovering leader must be its only member"):
        alter_partition(image, proposal("01", is_recovering=True))
    assert not propose(image, proposal("01")).partition.is_recovering


def test_proposal_that_completes_a_reassignment_returns_the_resulting_partition() -> None:
    image = cluster(partition("0", "201", "01", "2", "1"))
    alteration = propose(image, proposal("012"))
    after = alteration.partition
    assert (after.leader, digits(after.replicas), digits(after.isr)) == (0, "20", "02")
    assert (alteration.error, after.leader_epoch) == (
        None,
        LEADER_EPOCH + 1,
    )  # broker 1 was removed, so its requests must be rejected


def test_proposal_that_completes_a_reassignment_can_replace_the_leader() -> None:
    image = cluster(partition("0", "210", "01", "2", "0"))
    alteration = propose(image, proposal("012"))
    after = alteration.partition
    assert (after.leader, digits(after.replicas), digits(after.isr)) == (2, "21", "12")
    assert alteration.error is not None and alteration.error.code == 108
    assert alteration.error.leader == 2


def test_unclean_election_setting_does_not_affect_a_proposal_that_keeps_the_leader() -> None:
    image = cluster(partition("0", "012", "01"))
    after = alter_partition(image, proposal("0"), allow).partition
    assert (after.leader, after.isr, after.is_recovering) == (0, (0,), False)
