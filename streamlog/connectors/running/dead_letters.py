"""Dead-letter queues (DLQs): topics that hold records that could not be processed, so they can be resent.

    t --> sink, group or streams app --rejected--> letters: the record, with `__connect.errors.*` headers
    ^------------------------------- resend(cluster, "letters") <---'

Streams applications write the same headers with the prefix `__streams.errors.`.

Modeled on Kafka Connect's DeadLetterQueueReporter (KIP-298).
"""

from collections.abc import Callable

from streamlog.client.handles import Handle, name_of
from streamlog.client.services.internals import AsyncCluster, blocking_of
from streamlog.client.services.letters import DeadLetters, make_topic
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.record import Record


def dead_letters(cluster: Cluster | AsyncCluster, topic: str | Handle) -> Callable[[Record, Exception], None]:
    """Create an error handler that sends failed records to a dead-letter topic so processing can continue.

    Each dead letter is written before the offset of the failed record is committed.

    Args:
        cluster: The cluster that holds the records and the dead-letter topic.
        topic: The dead-letter topic. It is created if it does not exist.

    Returns:
        A function to pass as `on_error` to `group.run` or `cluster.process`.
    """
    cluster = blocking_of(cluster)
    topic = name_of(topic)
    make_topic(cluster, topic)
    return DeadLetters(cluster, topic).write
