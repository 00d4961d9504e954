"""The asyncio API of streamlog, a thin layer over the blocking API with the same names.

```python
import streamlog.aio

async with streamlog.aio.open("data/") as cluster:
    await cluster.create_topic("orders", partitions=4, exist_ok=True)
    async with cluster.producer() as producer:
        metadata = await producer.send("orders", b"value", key=b"alice")
    async with cluster.consumer_group("billing", ["orders"]).consumer() as consumer:
        async for record in consumer:
            ...
```

Broker work, commits and blocking waits never run in the event loop's thread; they run in a small thread pool.
A task that waits for records or acknowledgements occupies no thread. Flushes and the ends of transactions use
a second pool.

`connect("kafka://...")` provides the same API for an Apache Kafka cluster, where each consumer has its own
thread.

The package contains these modules:

    cluster          `open`, `connect`, clusters, topics and partitions
    producer         non-blocking sends and backpressure
    deferred         records that are waiting for buffer space
    consumer         the public consumer class
    consumer_calls   polls that wait in the event loop instead of in a thread
    group            consumer groups, and `run` with coroutine handlers
    share_consumer   consumers of job queues
    share_group      job queues, and `run` with coroutine handlers
    event_store      event stores, whose calls run in worker threads
    transactions     transactions, which begin and end in worker threads
    transacting      `transact`, whose function runs in a worker thread
    processing       `process` with coroutine handlers
    handover         a coroutine that moves between a thread and the loop
    writes           concurrent calls of `write`, which share commits
    sql              SQL statements for `await` and `async for`
    waiting          the thread pools, and wake-ups from threads into the loop
    call_hooks       checks that run when a coroutine method is called
    missing_await    error messages for a missing `async` or `await`
"""

from streamlog.aio.cluster import Cluster, Partition, Topic, connect, open
from streamlog.aio.consumer import Consumer
from streamlog.aio.event_store import EventStore
from streamlog.aio.group import ConsumerGroup
from streamlog.aio.producer import Producer
from streamlog.aio.share_consumer import ShareConsumer
from streamlog.aio.share_group import ShareGroup

__all__ = [
    "Cluster",
    "Consumer",
    "ConsumerGroup",
    "EventStore",
    "Partition",
    "Producer",
    "ShareConsumer",
    "ShareGroup",
    "Topic",
    "connect",
    "open",
]
