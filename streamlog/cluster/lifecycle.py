"""Start, stop, crash, pause, resume and add brokers while the cluster is open.

    stop    Controlled shutdown: followers catch up, leaderships and high watermarks are handed over, and
            accepted requests finish.
    crash   The connection breaks: queued requests are rejected, and nothing is synced. The controller notices
            immediately, or after the session timeout if the cluster has a listener.
    pause   The broker stops processing and sends no replies until `resume`. The controller fences it after
            the session timeout.
    start   The broker restarts on the same directory: it registers, is unfenced by its first lease, and
            catches up as a follower.

If one of these operations is interrupted (Ctrl-C), the next operation on the same broker completes it.

Source: Kafka's controlled shutdown, broker registration (KIP-631).
"""

from contextlib import suppress
from functools import partial
from typing import Final

from streamlog.broker.controller.controller import BrokerLost, RegisterBroker, RenewLease, ShutDownBroker
from streamlog.broker.controller.metadata import AppendMetadata
from streamlog.broker.metrics.events import record_truncation
from streamlog.broker.partitions.maintenance import RefreshTopic
from streamlog.broker.replication.network import down
from streamlog.broker.replication.replication import Replication
from streamlog.broker.turns.pending import Tick
from streamlog.cluster.handover import hand_over_high_watermarks, note_high_watermarks
from streamlog.cluster.replica_logs import stored_end_offset
from streamlog.cluster.store_recovery import open_stores, stamp_stopped
from streamlog.core.cluster import broker_states
from streamlog.core.cluster.cluster_image import FLOW_TOPIC
from streamlog.core.cluster.reassignment import upgrade_flow_topic
from streamlog.errors import IllegalStateError, NotControllerError, StorageError, StreamlogError
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.partitions.partition import load_epochs, load_state, save_epochs
lazy from streamlog.broker.partitions.producer_states import cut as cut_producers
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.cluster.peers import Peers
lazy from streamlog.core.replica.replica import truncated
lazy from streamlog.storage import log
lazy from streamlog.storage.keys import CheckpointKind, checkpoint_key

CONTROL_WAIT_MS: Final = 30_000
CATCH_UP_WAIT_MS: Final = 5_000
"""The time that `stop` gives followers to catch up (Kafka's controlled.shutdown.retry.backoff.ms)."""
CATCH_UP_POLL_MS: Final = 2
_PAST_TENSE: Final = {
    "crashes": "crashed",
    "stops": "stopped",
    "starts": "started",
    "pauses": "was paused",
    "resumes": "was resumed",
}


def open_peers(cluster: BrokerCluster, peers: Peers) -> None:
    """Connect the brokers of a cluster before any of them serves. Safe to repeat after an interrupt."""
    metadata = cluster.metadata
    controller = metadata.controller
    for broker_id in metadata.image.brokers:
        controller.leases.renew(broker_id, controller.lease_time_ms())
    if upgrade := upgrade_flow_topic(metadata.image, controller.rules):
        metadata.call(AppendMetadata(upgrade, metadata.image.controller_epoch), CONTROL_WAIT_MS)
        for broker in cluster.brokers:
            broker.call(RefreshTopic(FLOW_TOPIC), CONTROL_WAIT_MS)
    new_terms = broker_states.new_terms(metadata.image, controller.rules)
    if new_terms:
        metadata.call(AppendMetadata(new_terms, metadata.image.controller_epoch), CONTROL_WAIT_MS)
    metadata.on_records = peers.on_image
    controller.is_connected = peers.can_reach_metadata
    inactive = [
        broker_id for broker_id, known in sorted(metadata.image.brokers.items()) if not known.is_active
    ]
    # They were down when the directory was closed, or have lost their stores. None counts as crashed, because
    # `open_stores` has compared the logs and removed those that lack records from the ELRs.
    for broker_id in inactive:
        metadata.call(RegisterBroker(broker_id, cluster.incarnation), CONTROL_WAIT_MS)
    if inactive:
        # Unfence them together, so that an unclean election cannot pass over an in-sync replica that is about
        # to return.
        unfenced = broker_states.unfence(metadata.image, inactive, controller.rules)
        metadata.call(AppendMetadata(unfenced, metadata.image.controller_epoch), CONTROL_WAIT_MS)
    unknown = [broker for broker in cluster.brokers if peers.running(broker.id) is not broker]
    for broker in unknown:
        if broker.inbox:  # finish requests that bypassed the dispatcher, which would not be retried
            broker.call(Tick(), CONTROL_WAIT_MS)
        _enable_replication(broker, peers)
    for broker in cluster.brokers:
        peers.joined(broker)
    for topic, number, partition in metadata.image.partitions():
        if len(partition.isr) < len(partition.replicas):
            for follower in partition.replicas:
                peers.notify_followers([follower], partition.leader, (topic.name, number))


def running(cluster: BrokerCluster, broker_id: int) -> Broker:
    """Return a running broker. Raises IllegalStateError if it is not running."""
    cluster.peers.open()
    broker = cluster.peers.running(broker_id)
    if broker is None:
        raise IllegalStateError(
            f"broker {broker_id} is not running; start it with cluster.brokers[{broker_id}].start()",
            broker_id=broker_id,
        )
    return broker


def stop(cluster: BrokerCluster, broker_id: int) -> None:
    """Shut a broker down in a controlled way. Raises IllegalStateError if it is not running."""
    if _finish_leaving(cluster, broker_id):
        return
    broker = running(cluster, broker_id)
    if not broker.paused:  # a paused broker may be a stale leader, and must not continue
        cluster.peers.copy_delay.copy_all_now()
        _await_followers(cluster, broker_id)
        if running(cluster, broker_id) is not broker or broker_id in cluster.peers.leaving:
            raise IllegalStateError(f"broker {broker_id} was stopped by another thread", broker_id=broker_id)
    broker.paused = False
    # Record the stop first, so that it can be completed after an interrupt. It must be completed, because
    # after ShutDownBroker the broker is given no partitions to lead or follow.
    cluster.peers.leaving[broker_id] = (broker, False)
    try:
        cluster.metadata.call(ShutDownBroker(broker_id), CONTROL_WAIT_MS)
    except NotControllerError:
        pass  # no controller can move its leaderships; the others will detect the loss
    hand_over_high_watermarks(cluster.peers, broker)
    _leave(cluster, broker, abruptly=False)


def _await_followers(cluster: BrokerCluster, broker_id: int) -> None:
    """Wait for recently started followers to copy the records that only this broker has.

    Paused followers are not waited for.
    """
    peers, clock = cluster.peers, cluster.runtime.clock
    deadline_ms = clock.monotonic_ms() + CATCH_UP_WAIT_MS
    waiter = None
    while any(
        follower is not None and not follower.paused
        for follower in map(peers.running, broker_states.catching_up(peers.image, broker_id))
    ):
        if clock.monotonic_ms() >= deadline_ms:
            return
        waiter = waiter or cluster.runtime.waiter()
        waiter.wait(CATCH_UP_POLL_MS)


def crash(cluster: BrokerCluster, broker_id: int, lose_unsynced: bool = False) -> None:
    """Crash a broker. With `lose_unsynced`, also discard its unsynced data, as a power loss would.

    Raises IllegalStateError if it is not running.
    """
    if _finish_leaving(cluster, broker_id):
        return
    broker = running(cluster, broker_id)
    cluster.peers.copy_delay.copy_overdue()
    broker.paused = False
    if lose_unsynced:
        cluster.peers.lost_tails[broker_id] = _unsynced(broker)
    _leave(cluster, broker, abruptly=True)


def _report(cluster: BrokerCluster, broker_id: int, action: str) -> None:
    """Add a change of a broker's state to the simulation's trace and to the cluster's events."""
    cluster.peers.trace(f"broker {broker_id} {action}")
    cluster.metrics.events.add("broker", f"broker {broker_id} {_PAST_TENSE[action]}", broker=broker_id)


def _leave(cluster: BrokerCluster, broker: Broker, *, abruptly: bool) -> None:
    _report(cluster, broker.id, "crashes" if abruptly else "stops")
    cluster.peers.note_departure(broker.id, has_crashed=abruptly)
    cluster.peers.leaving[broker.id] = broker, abruptly
    _finish_leaving(cluster, broker.id)


def _finish_leaving(cluster: BrokerCluster, broker_id: int) -> bool:
    """Complete a broker's stop or crash, or return False if none is pending. Safe to repeat."""
    peers = cluster.peers
    if broker_id not in peers.leaving:
        return False
    broker, abruptly = peers.leaving[broker_id]
    ends = peers.left(broker)
    broker.close(down(broker.id), abruptly=abruptly)
    cluster.set_running_brokers(peers.brokers())
    for listener in list(cluster.listeners):
        if broker_id in listener.endpoints:
            listener.endpoints[broker_id].disconnect_clients()
    for end in ends:
        end()
    peers.ended(broker_id)
    stamp_stopped(cluster, [broker])
    with suppress(StreamlogError):  # the store has failed, or an interrupted call has closed it
        peers.stopped_ends[broker_id] = _stored_ends(cluster, broker) | peers.lost_tails.get(broker_id, {})
        note_high_watermarks(peers, broker)
    cluster.close_environment(broker.environment)
    report = partial(_report_lost, cluster, broker)
    try:
        if abruptly and cluster.listeners:
            peers.last_fault_ms = now_ms = cluster.runtime.clock.monotonic_ms()
            peers.unnoticed_crashes.add(broker_id, now_ms + cluster.config.broker_session_timeout_ms)
        else:
            report()
    except StorageError:
        # Retry the report later, or failover would have to wait for the broker's session to expire.
        peers.retries.later((BrokerLost, broker), report)
        raise
    peers.starting.pop(broker_id, None)
    peers.leaving.pop(broker_id, None)
    return True


def _stored_ends(cluster: BrokerCluster, broker: Broker) -> dict[int, int]:
    log_ids = [image.log_id for topic in list(cluster.topics.values()) for image in topic.partitions]
    return {log_id: stored_end_offset(broker.environment, log_id) for log_id in log_ids}


def _report_lost(cluster: BrokerCluster, broker: Broker) -> None:
    leaving = cluster.peers.leaving.get(broker.id)
    if leaving is not None and leaving[0] is broker:
        cluster.metadata.call(BrokerLost(broker.id), CONTROL_WAIT_MS)


def _unsynced(broker: Broker) -> dict[int, int]:
    """For each log that has grown since the last sync, return its end offset at that sync, by log id."""
    if broker.environment.sync_mode != "off":
        return {}
    synced = broker.flushing.synced_ends
    # The store also has the records of a slow commit, which the broker has not published yet.
    return {
        log_id: synced.get(log_id, 0)
        for log_id in broker.log_ends()
        if stored_end_offset(broker.environment, log_id) > synced.get(log_id, 0)
    }


def start(cluster: BrokerCluster, broker_id: int) -> None:
    """Start a broker.

    Raises IllegalStateError if it is running, or CorruptStoreError if its store cannot be recovered.
    """
    peers, metadata = cluster.peers, cluster.metadata
    peers.open()
    _finish_leaving(cluster, broker_id)
    half_started = peers.running(broker_id)
    if half_started is not None:
        if broker_id not in peers.starting:
            raise IllegalStateError(f"broker {broker_id} is already running", broker_id=broker_id)
        _leave(cluster, half_started, abruptly=True)
    # Kafka would reject the registration until the previous session has expired.
    peers.unnoticed_crashes.report(broker_id)
    _close_left_open(cluster, cluster.directory.broker_path(broker_id))
    peers.starting[broker_id] = None
    broker = cluster.new_broker(broker_id, open_stores(cluster, broker_id)[broker_id])
    tails = peers.lost_tails.get(broker_id)
    if tails:
        _cut_tails(cluster, broker, tails)
        peers.lost_tails.pop(broker_id, None)
    # Register first, so that all of the broker's messages carry its new broker epoch.
    metadata.call(RegisterBroker(broker_id, cluster.incarnation, broker_id in peers.crashed), CONTROL_WAIT_MS)
    if tails:
        metadata.truncated_leaders |= {
            (image.log_id, image.leader_epoch)
            for _, _, image in metadata.image.partitions()
            if image.log_id in tails and image.last_known_leader == broker_id
        }
    _join(cluster, broker)
    for listener in list(cluster.listeners):
        if broker_id in listener.endpoints:
            listener.endpoints[broker_id].admit_clients()
    metadata.call(RenewLease(broker_id), CONTROL_WAIT_MS)
    peers.keep_lease(broker, cluster.runtime.clock.monotonic_ms())
    peers.update_images()
    _report(cluster, broker_id, "starts")
    _catch_up(cluster, broker)
    broker.coordinators.load_unfinished()
    peers.departures.pop(broker_id, None)
    peers.starting.pop(broker_id, None)


def _close_left_open(cluster: BrokerCluster, path: str) -> None:
    """Close a store left open by an interrupted start or stop, waiting for any backup of it to end."""
    for environment in [opened for opened in cluster.environments if opened.location == path]:
        while not environment.closed:
            cluster.close_environment(environment)


def add(cluster: BrokerCluster) -> int:
    """Add a broker with the next free id. If interrupted, this leaves it down, ready to be started."""
    cluster.peers.open()
    for broker in cluster.brokers:
        broker.environment.sync_every_commit()  # see `BrokerCluster.open_environment`
    broker_id: int = cluster.metadata.call(RegisterBroker(-1, cluster.incarnation), CONTROL_WAIT_MS)
    start(cluster, broker_id)
    return broker_id


def pause(cluster: BrokerCluster, broker_id: int) -> None:
    """Pause a broker. Raises IllegalStateError if it is not running or is already paused."""
    broker = running(cluster, broker_id)
    if broker.paused:
        raise IllegalStateError(f"broker {broker_id} is already paused", broker_id=broker_id)
    cluster.peers.copy_delay.copy_overdue()
    cluster.peers.last_fault_ms = cluster.runtime.clock.monotonic_ms()
    broker.pause()
    _report(cluster, broker_id, "pauses")


def resume(cluster: BrokerCluster, broker_id: int) -> None:
    """Resume a paused broker. Raises IllegalStateError if it is not paused."""
    broker = running(cluster, broker_id)
    if not broker.paused:
        raise IllegalStateError(f"broker {broker_id} is not paused", broker_id=broker_id)
    _report(cluster, broker_id, "resumes")
    # Update its roles first, so that it does not write the queued requests as a stale leader.
    broker.paused = False
    cluster.peers.catch_up(broker)
    broker.advance()
    broker.plan_service()


def fill_disk(cluster: BrokerCluster, broker_id: int, full: bool) -> None:
    """Make a broker's writes fail, or succeed again. Raises IllegalStateError if it is not running."""
    broker = running(cluster, broker_id)
    broker.disk_is_full = full
    if not full:
        cluster.peers.catch_up(broker)


def _join(cluster: BrokerCluster, broker: Broker) -> None:
    peers = cluster.peers
    _enable_replication(broker, peers)
    cluster.measure_broker(broker)
    broker.on_checkpoint_due = cluster.housekeeping.wake
    peers.joined(broker)
    cluster.set_running_brokers(peers.brokers())


def _enable_replication(broker: Broker, peers: Peers) -> None:
    broker.epoch = peers.image.brokers[broker.id].broker_epoch
    broker.replication = Replication(broker, peers)
    broker.flushing.ends = broker.log_ends
    broker.flushing.synced_ends.update(broker.log_ends())


def _catch_up(cluster: BrokerCluster, broker: Broker) -> None:
    """Trigger fetches by a restarted broker, and by the followers of the partitions that it leads."""
    for topic, number, partition in cluster.metadata.image.partitions():
        if broker.id in partition.replicas:
            for follower in partition.replicas:
                if follower == broker.id or partition.leader == broker.id:
                    cluster.peers.notify_followers([follower], partition.leader, (topic.name, number))


def _cut_tails(cluster: BrokerCluster, broker: Broker, tails: dict[int, int]) -> None:
    """Simulate a power loss by truncating each log to its end offset at the last sync."""
    keys = {
        image.log_id: (topic.name, number) for topic, number, image in cluster.metadata.image.partitions()
    }
    for log_id, end_offset in sorted(tails.items()):
        state, _ = load_state(broker.environment, log_id, 0)
        old_end = state.log_end_offset
        with broker.environment.snapshot() as snapshot:
            epochs = load_epochs(snapshot, log_id, state)
        transaction = broker.environment.write()
        try:
            cut = log.truncate_tail(transaction, log_id, end_offset)
            if cut.batches:
                state = truncated(state, cut.log_end_offset, cut.bytes, cut.max_timestamp)
                log.put_checkpoint(transaction, log_id, state)
                transaction.delete(checkpoint_key(log_id, CheckpointKind.FOLD))
                cut_producers(transaction, log_id, state.log_start_offset, state.log_end_offset)
                save_epochs(transaction, log_id, epochs.truncated(state.log_end_offset))
            transaction.commit()
        except BaseException:
            transaction.abort()
            raise
        if log_id in keys:
            removed = range(state.log_end_offset, old_end)
            record_truncation(cluster.metrics.events, broker.id, keys[log_id], removed, "it had not synced")
