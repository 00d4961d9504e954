"""Find coordinators of any kind and send them requests, for in-process clients.

    name --hash--> partition of the internal topic --leader--> the coordinating broker

The coordinator is looked up for each request, because it moves with the partition's leadership.

Sources: Kafka FindCoordinator, TransactionManager (which errors are retried).
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from streamlog.broker.coordinators.host import COORDINATORS
from streamlog.broker.requests.api import CoordinatorRequest, CreateTopic, InitProducerId, TransactionRequest
from streamlog.broker.turns.pending import Pending
from streamlog.errors import (
    ClosedError,
    CoordinatorNotAvailableError,
    LeaderNotAvailableError,
    NetworkError,
    StreamlogError,
    StreamlogTimeoutError,
    TopicAlreadyExistsError,
    TransactionAbortableError,
)
lazy from streamlog.broker.broker import Broker
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.cluster.deliveries import Leaders
lazy from streamlog.core.coordinator_partition import coordinator_partition
lazy from streamlog.core.transaction.transaction import State

TOPIC_CONFIG: Final = {"cleanup.policy": "compact", "retention.ms": "-1"}
COORDINATOR_RETRY_MS: Final = 10
"""The retry backoff when a coordinator is moving or is still completing the previous transaction."""


class ReplicationStartedError(TransactionAbortableError):
    """A guest's EndTxn carried offsets, but the cluster has replicas now. The transaction is still open."""


def ensure_topic(cluster: BrokerCluster, kind: type[CoordinatorRequest]) -> None:
    """Create the internal topic for a kind of coordinator, if it does not exist yet."""
    registration = COORDINATORS[kind]
    if registration.topic in cluster.topics:
        return
    cluster.check_usable()
    partitions = registration.partitions(cluster.config)
    try:
        cluster.ask_controller(CreateTopic(registration.topic, partitions, config=dict(TOPIC_CONFIG)))
    except TopicAlreadyExistsError:
        pass


def find_coordinator(cluster: BrokerCluster, kind: type[CoordinatorRequest], name: str) -> Broker:
    """Return the broker that coordinates `name`. Raises CoordinatorNotAvailableError, which is retriable."""
    if not cluster.is_replicated:
        return cluster.broker
    topic = COORDINATORS[kind].topic
    number = coordinator_partition(name, len(cluster.topic(topic).partitions))
    try:
        broker = cluster.leader(topic, number)
        broker.partition(topic, number)  # makes the broker load the partition and assume its role
        return broker
    except (LeaderNotAvailableError, NetworkError, ClosedError) as error:
        raise not_available(cluster, kind, name, error) from error


def known_coordinator(broker: Broker, kind: type[CoordinatorRequest], name: str) -> int:
    """Return the ID of the broker that coordinates `name` as far as `broker` knows, or -1. It may be down."""
    topic = broker.image.topics.get(COORDINATORS[kind].topic)
    return (
        -1 if topic is None else topic.partitions[coordinator_partition(name, len(topic.partitions))].leader
    )


def coordinator_for(cluster: BrokerCluster, broker: Broker, transactional_id: str) -> Broker:
    """Return the transaction coordinator that `broker` would ask. Raises CoordinatorNotAvailableError."""
    if not cluster.is_replicated or cluster.peers.network.is_perfect:
        return find_coordinator(cluster, TransactionRequest, transactional_id)
    coordinator = cluster.peers.running(known_coordinator(broker, TransactionRequest, transactional_id))
    if coordinator is None or cluster.peers.network.is_cut(broker.id, coordinator.id):
        error = NetworkError(f"broker {broker.id} cannot reach it")
        raise not_available(cluster, TransactionRequest, transactional_id, error)
    return coordinator


def not_available(
    cluster: BrokerCluster, kind: type[CoordinatorRequest], name: str, error: StreamlogError
) -> CoordinatorNotAvailableError:
    """Build the error for a name without a coordinator. Raises ClosedError if the cluster is closed."""
    cluster.check_usable()
    key = COORDINATORS[kind].key
    message = f"{key} {name!r} currently has no coordinator: {error}"
    return CoordinatorNotAvailableError(message, **{key: name})


def post(
    cluster: BrokerCluster, request: CoordinatorRequest, on_done: Callable[[Pending], None] | None = None
) -> Pending:
    """Send a request without waiting. If there is no coordinator, return a `Pending` that has failed."""
    if not cluster.is_replicated:
        return cluster.broker.post(request, on_done=on_done)
    try:
        return find_coordinator(cluster, type(request), request.name).post(request, on_done=on_done)
    except (ClosedError, NetworkError, CoordinatorNotAvailableError) as error:
        refused = Pending(request)
        refused.error = error
        refused.taken = refused.done = True
        return refused


def call(cluster: BrokerCluster, request: CoordinatorRequest, timeout_ms: int | None) -> Any:
    """Send a request to its coordinator and wait, running the followers' fetches in the meantime.

    Raises:
        CoordinatorNotAvailableError: There is no coordinator, or it has stopped responding and is about to
            be replaced. This error is retriable.
        StreamlogTimeoutError: The timeout expired.
    """
    if not cluster.is_replicated:
        return cluster.broker.call(request, timeout_ms)
    kind, name = type(request), request.name
    broker = find_coordinator(cluster, kind, name)
    silence_ms = cluster.config_of(broker.id).broker_session_timeout_ms
    pending = _post_helping(cluster, broker, request, 0)
    try:
        broker.wait(pending, silence_ms if timeout_ms is None else min(timeout_ms, silence_ms))
    except StreamlogTimeoutError as error:
        if timeout_ms is not None and timeout_ms <= silence_ms:
            raise
        raise not_available(cluster, kind, name, error) from error
    return pending.result()


def call_broker(
    cluster: BrokerCluster, broker: Broker, request: object, timeout_ms: int, cost_bytes: int
) -> Any:
    """Send any request to a broker and return its reply, running the followers' fetches in the meantime."""
    pending = _post_helping(cluster, broker, request, cost_bytes)
    if not pending.done:
        broker.wait(pending, timeout_ms)
    return pending.result()


def _post_helping(cluster: BrokerCluster, broker: Broker, request: object, cost_bytes: int) -> Pending:
    pending = broker.enqueue(request, cost_bytes)
    if cluster.is_replicated and cluster.runtime.may_help():
        cluster.peers.fetch_scheduler.fetch_until(broker.advance, lambda: pending.done)
    else:
        broker.advance()
    return pending


def call_transaction(
    cluster: BrokerCluster, transactional_id: str, event: Any, timeout_ms: int = 60_000
) -> tuple[int, int]:
    """Send an event to a transaction coordinator, with retries. Return the new producer id and epoch.

    Non-retriable errors are raised immediately. When the timeout expires, the last error is raised.
    """
    ensure_topic(cluster, TransactionRequest)
    if type(event) is InitProducerId:
        cluster.metadata.transactional_ids[transactional_id] = None
    return retry_coordinator(
        cluster, partial(call, cluster, TransactionRequest(transactional_id, event)), timeout_ms
    )


def has_open_transaction(cluster: BrokerCluster, transactional_id: str) -> bool:
    """Return whether a transactional ID has a transaction that has not been decided."""
    if COORDINATORS[TransactionRequest].topic not in cluster.topics:
        return False
    broker = find_coordinator(cluster, TransactionRequest, transactional_id)
    hosted = broker.coordinators.transactions.find(transactional_id)
    state = None if hosted is None else hosted.machine.state
    return state is not None and state.state is State.ONGOING


def retry_coordinator(cluster: Leaders, send: Callable[[int], Any], timeout_ms: int) -> tuple[int, int]:
    """Call `send` with the time that is left until it succeeds or fails with an error that is final."""
    clock, left_ms = cluster.runtime.clock, timeout_ms
    deadline_ms = clock.monotonic_ms() + timeout_ms
    waiter = None
    while True:
        try:
            answer: tuple[int, int] = send(left_ms)
            return answer
        except StreamlogError as error:
            if not error.retriable or clock.monotonic_ms() >= deadline_ms:
                raise
        cluster.check_usable()
        waiter = waiter or cluster.runtime.waiter()
        waiter.wait(COORDINATOR_RETRY_MS)
        left_ms = max(0, deadline_ms - clock.monotonic_ms())
