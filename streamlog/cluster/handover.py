"""Exchange high watermarks between a broker that stops cleanly and the other replicas of its partitions.

A follower learns the high watermark only from its next fetch. If it is elected before that, and the ISR is then
below `min.insync.replicas`, it cannot find out which of its records are committed. The exchange spares it that.
It may fail, because a leader that has missed it reports no end offset instead of a wrong one.
"""

from contextlib import suppress
from typing import Final

from streamlog.broker.partitions.partition import load_epochs, load_state
from streamlog.broker.requests.replica_requests import RaiseHighWatermarks, Reconcile
from streamlog.core.replica.leader_epochs import EpochEnd
from streamlog.errors import StreamlogError
lazy from streamlog.broker.broker import Broker
lazy from streamlog.cluster.peers import Key, Peers

ROLES_WAIT_MS: Final = 5_000


def hand_over_high_watermarks(peers: Peers, leaving: Broker) -> None:
    """Give each replica that `leaving` can reach the highest high watermark among them."""
    # A stop interrupts a slow commit.
    if peers.can_reach_metadata(leaving.id) and not leaving.commit_delay_ms:
        with suppress(StreamlogError):  # its high watermarks are final once it has given up its leaderships
            leaving.call(Reconcile(), ROLES_WAIT_MS)
    reachable = [b for b in peers.brokers() if not b.paused and not peers.network.is_cut(b.id, leaving.id)]
    requests: dict[Broker, RaiseHighWatermarks] = {}
    for topic, number, image in peers.image.partitions():
        replicas = [broker for broker in reachable if broker.id in image.replicas]
        if leaving in replicas and len(replicas) > 1:
            with suppress(StreamlogError):  # a store is corrupt, or its broker has just stopped
                highest, behind = _highest_end(replicas, (topic.name, number), image.log_id)
                for broker in behind:
                    requests.setdefault(broker, RaiseHighWatermarks([])).ends.append(
                        (topic.name, number, image.log_id, highest)
                    )
    for broker, request in requests.items():
        broker.offer(request)


def note_high_watermarks(peers: Peers, broker: Broker) -> None:
    """Keep the high watermarks of a broker that has gone down, whose store this process can no longer read."""
    for topic, number, image in peers.image.partitions():
        if broker.id in image.replicas and len(image.replicas) > 1:
            end = _committed_end(broker, (topic.name, number), image.log_id)
            peers.stopped_marks[image.log_id] = max(end, peers.stopped_marks.get(image.log_id, end))


def _highest_end(replicas: list[Broker], key: Key, log_id: int) -> tuple[EpochEnd, list[Broker]]:
    """Return the highest committed end among the replicas, and those that are behind it."""
    ends = {broker: _committed_end(broker, key, log_id) for broker in replicas}
    highest = max(ends.values(), key=lambda end: end.end_offset)
    return highest, [broker for broker in replicas if ends[broker].end_offset < highest.end_offset]


def _committed_end(broker: Broker, key: Key, log_id: int) -> EpochEnd:
    """Return a replica's high watermark with the leader epoch of the record before it, without loading it."""
    partition = broker.partitions.get(key)
    if partition is not None and partition.log_id == log_id:
        state, epochs = partition.state, partition.epochs
    else:
        state, _ = load_state(broker.environment, log_id, 0)
        with broker.environment.snapshot() as snapshot:
            epochs = load_epochs(snapshot, log_id, state)
    return EpochEnd(epochs.epoch_of(state.high_watermark - 1), state.high_watermark)
