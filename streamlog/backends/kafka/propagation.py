"""Wait until a metadata change has reached every broker.

The controller confirms a change once it is committed. Each broker applies it a little later, and clients send
their requests to any broker. Without this wait, a topic that was just created could be reported as unknown.

The cluster lists a dead broker until its session expires. A broker that accepts no connection is therefore
not waited for; it catches up before it serves clients again. One that accepts connections but does not
respond may just be slow, and is waited for until the cluster stops listing it.
"""

import socket
from collections.abc import Callable
from concurrent.futures import Future, wait
from typing import Any, Final

from confluent_kafka import KafkaError
from confluent_kafka.admin import ConfigResource

from streamlog.backends.kafka.admin import TRANSIENT, error_code, only
from streamlog.errors import UnknownTopicOrPartitionError
lazy from streamlog.backends.kafka.connection import Connection

UNRESPONSIVE_MS: Final = 500
"""The time to wait for a response before checking whether the broker is still alive."""
CONNECT_SECONDS: Final = 2.0
SAMPLING_MS_MAX: Final = 3_000
POLL_MS: Final = 10
SAMPLES_PER_BROKER: Final = 8
"""With this many metadata requests per broker, the probability of missing one is below 1 in 3,000."""


def wait_until(connection: Connection, condition: Callable[[], bool], timeout_ms: int) -> bool:
    """Poll a condition and return whether it became true in time."""
    clock, waiter = connection.runtime.clock, connection.runtime.waiter()
    deadline_ms = clock.monotonic_ms() + timeout_ms
    while not condition():
        if clock.monotonic_ms() >= deadline_ms:
            return False
        waiter.wait(POLL_MS)
    return True


def wait_for_options(
    connection: Connection,
    topic: str,
    is_current: Callable[[dict[str, Any] | None], bool],
    timeout_ms: int,
    kind: str = "TOPIC",
) -> bool:
    """Wait until each broker reports the expected topic options. Return False if one lags for too long.

    Args:
        is_current: Receives the options that one broker reports, or None if it does not know the topic.
        kind: With "GROUP", `topic` is the name of a group.

    Raises:
        TopicAuthorizationError: The user may not read the options of the topic.
    """
    resources = [ConfigResource(getattr(ConfigResource.Type, kind), topic)]
    unconfirmed = {node.id: node for node in connection.describe_cluster().nodes}
    behind: set[int] = set()
    futures: dict[int, Future[Any]] = {}
    client: Any = connection.admin.client

    def has_change(future: Future[Any]) -> bool:
        if error_code(future) == KafkaError.UNKNOWN_TOPIC_OR_PART:
            return is_current(None)
        context = f"the options of {kind.lower()} {topic!r} could not be read"
        return is_current(connection.result(future, context, topic=topic))

    def have_caught_up() -> bool:
        seconds = connection.request_seconds
        for broker in unconfirmed.keys() - futures.keys():
            futures[broker] = only(client.describe_configs(resources, broker=broker, request_timeout=seconds))
        wait(futures.values(), UNRESPONSIVE_MS / 1000)
        unresponsive = []
        for broker in list(unconfirmed):
            future = futures.pop(broker) if futures[broker].done() else None
            if future is None or error_code(future) in TRANSIENT:
                unresponsive.append(unconfirmed[broker])
            elif has_change(future):
                del unconfirmed[broker]
            else:
                behind.add(broker)
        for broker in _dead(connection, unresponsive):
            del unconfirmed[broker]
            futures.pop(broker, None)
        return not unconfirmed

    try:
        return wait_until(connection, have_caught_up, timeout_ms) or not behind & unconfirmed.keys()
    finally:
        client = None  # a traceback must not keep the client alive; see `Admin.ask_all`


def _dead(connection: Connection, nodes: list[Any]) -> list[int]:
    """Return the ids of those brokers that accept no connection, or that the cluster no longer lists."""
    dead = [node.id for node in nodes if not accepts_connections(node)]
    if len(dead) == len(nodes):
        return dead
    listed = {node.id for node in connection.describe_cluster().nodes}
    return [node.id for node in nodes if node.id in dead or node.id not in listed]


def accepts_connections(node: Any) -> bool:
    """Return whether a TCP connection to a broker can be opened."""
    try:
        socket.create_connection((node.host, node.port), CONNECT_SECONDS).close()
    except OSError:
        return False
    return True


def wait_for_partitions(
    connection: Connection, topic: str, is_current: Callable[[int], bool], timeout_ms: int
) -> bool:
    """Wait until the brokers report the expected number of partitions, and return whether they did in time.

    librdkafka cannot address a metadata request to a given broker. Each one goes to a random broker, so the
    request is repeated until enough consecutive responses agree.

    Args:
        is_current: Receives the partition count that one broker reports, or 0 if it does not know the topic.
    """
    clock = connection.runtime.clock
    brokers = len(connection.describe_cluster().nodes)

    def partition_count() -> int:
        try:
            return len(connection.describe_topic(topic).partitions)
        except UnknownTopicOrPartitionError:
            return 0

    def all_agree() -> bool:
        enough_ms = clock.monotonic_ms() + SAMPLING_MS_MAX
        for _ in range(1 if brokers == 1 else SAMPLES_PER_BROKER * brokers):
            if not is_current(partition_count()):
                return False
            if clock.monotonic_ms() >= enough_ms:
                break
        return True

    return wait_until(connection, all_agree, timeout_ms)
