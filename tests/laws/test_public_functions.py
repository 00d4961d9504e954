"""Every public function that takes a topic is on an axis, or is exempt for a stated reason.

Functions that move no records have their axis here: a handle must give the same result as the topic's name.
"""

import inspect
import re

import pytest

from streamlog import TopicPartition
from tests.laws.cells import cells
from tests.laws.classes import dataclass
from tests.laws.routes import READERS, ROUTES
from tests.laws.scenes import in_asyncio
from tests.laws.writers import WRITERS
from tests.promises.interface import public_functions

# The arguments of each method, given a topic.
ARGUMENTS = {
    "Cluster.topic": lambda topic: [topic],
    "Cluster.describe_partitions": lambda topic: [[topic]],
    "Consumer.commit": lambda topic: [{(topic, 1): 1}],
    "Consumer.committed": lambda topic: [(topic, 1)],
    "Consumer.committed_metadata": lambda topic: [(topic, 1)],
    "Consumer.beginning_offsets": lambda topic: [[(topic, 1)]],
    "Consumer.end_offsets": lambda topic: [[(topic, 1)]],
    "Consumer.lag": lambda topic: [(topic, 1)],
    "Consumer.offsets_for_times": lambda topic: [{(topic, 1): 0}],
    "Consumer.pause": lambda topic: [(topic, 1)],
    "Consumer.position": lambda topic: [TopicPartition(topic, 1)],
    "Consumer.resume": lambda topic: [(topic, 1)],
    "Consumer.seek": lambda topic: [(topic, 1), 1],
    "Consumer.seek_to_beginning": lambda topic: [(topic, 1)],
    "Consumer.seek_to_end": lambda topic: [(topic, 1)],
    "Consumer.seek_to_timestamp": lambda topic: [(topic, 1), 0],
    "ConsumerGroup.reset_offsets": lambda topic: [{(topic, 1): 1}],
    "Producer.partitions_for": lambda topic: [topic],
}
# The name of a writer, reader or route that calls each function. That of its asyncio version starts with `aio_`.
ON_AN_AXIS = {
    "Cluster.consumer_group": "group",
    "Cluster.event_store": "event_store",
    "Cluster.process": "process",
    "Cluster.share_group": "queue",
    "Consumer.assign": "assign",
    "Consumer.subscribe": "subscribe",
    "ConsumerGroup.run": "group",
    "ConsumerGroup.run_batches": "batches",
    "Producer.send": "send",
    "Producer.send_many": "send_many",
    "ShareGroup.run": "queue",
    "ShareGroup.schedule": "schedule",
    "Stream.split": "stream_split",
    "Stream.to": "stream",
    "Streams.__init__": "stream",
    "Streams.global_table": "stream_global_join",
    "Streams.stream": "stream",
    "Streams.table": "table_store",
    "Table.to": "stream_table",
    "TableTransaction.schedule": "transact_schedule",
    "TableTransaction.write": "transact",
    "Topic.get": "get",
    "Topic.items": "items",
    "Topic.read": "read",
    "Topic.write": "write",
    "connectors.Worker.sink": "sink_function",
    "connectors.Worker.source": "source_function",
    "connectors.dead_letters": "resent",
    "connectors.resend": "resent",
    "mirror": "mirror",
    "testing.TopologyDriver.__init__": "driver",
    "testing.TopologyDriver.read": "driver",
    "testing.TopologyDriver.send": "driver",
    "testing.assert_records": "assert_records",
    "testing.read_records": "read_records",
    "testing.wait_for_records": "wait_for_records",
}
EXEMPT = {
    "It manages the topic, and touches no key or value": """
        Cluster.delete_topic Cluster.elect_leaders Cluster.reassign
        Topic.add_partitions Topic.alter_config Topic.delete""",
    "It selects requests by the topic's name": """
        testing.Faults.delay testing.Faults.drop_next testing.Faults.fail_next testing.Faults.judge""",
    "It has a matrix of its own, in test_updates.py": "Topic.update",
    "It is compared with a model, in tests/client/topics/test_table_update.py": "Topic.update_all",
    "It is compared with `items`, in tests/client/topics/test_find.py": "Topic.find",
    "It takes bytes, and applies no serializer": "Producer.send_columns",
    "It reads only the positions and headers of dead letters": "connectors.pending_letters connectors.resent_filter",
    "It writes log messages in a layout of its own": "connectors.LogHandler.__init__",
    "It returns Arrow's types, which test_declared_arrow.py covers": "Topic.to_arrow Topic.arrow_batches",
    "It uses the topic's name as a registry subject": "serde.SchemaSerde.bind",
    "It shares its code with a function on an axis": """
        ShareGroup.__init__ connectors.mirror testing.TopologyDriver.records testing.benchmark_pipeline
        testing.aio.assert_records testing.aio.read_records testing.aio.wait_for_records
        testing.drain testing.aio.drain""",
}
TOPIC_PARAMETER = re.compile(
    r"^(topics?|dead_letters)\b|^\*?partitions: .*Any|\b(Handle|Topic|Topics|TopicList|TopicPartition|Partitions?Like)\b"
)


def takes_topic(path, function):
    parameters = map(str, inspect.signature(function).parameters.values())
    return path.removeprefix("aio.").startswith("Topic.") or any(map(TOPIC_PARAMETER.search, parameters))


def test_function_that_takes_a_topic_is_on_an_axis_or_exempt():
    functions = dict(public_functions())
    found = {path.removeprefix("aio.") for path in functions if takes_topic(path, functions[path])}
    listed = {*ARGUMENTS, *ON_AN_AXIS, *" ".join(EXEMPT.values()).split()}
    assert found <= listed, f"add these functions to an axis, or exempt them: {found - listed}"
    assert not listed - functions.keys(), "these functions do not exist"
    names = {
        *ON_AN_AXIS.values(),
        *(f"aio_{name}" for path, name in ON_AN_AXIS.items() if f"aio.{path}" in functions),
    }
    assert not names - {*WRITERS, *READERS, *ROUTES}, "these are on no axis"


async def result_of(call):
    return await call if inspect.isawaitable(call) else call


async def outcome(scene, path, by_name):
    """Call a method of a blocking or asyncio client. Return its result, and the state that it may change."""
    cluster = scene.cluster
    group_id = f"group-{by_name}"
    partition = TopicPartition("items", 1)
    consumer = cluster.consumer(group_id=group_id)
    group = cluster.consumer_group(group_id, ["items"])
    producer = cluster.producer()
    await result_of(consumer.assign([partition]))
    await result_of(consumer.position(partition))
    owner, method = path.split(".")
    client = {"Cluster": cluster, "Consumer": consumer, "ConsumerGroup": group, "Producer": producer}[owner]
    result = await result_of(getattr(client, method)(*ARGUMENTS[path]("items" if by_name else scene.source)))
    state = await result_of(consumer.position(partition)), await result_of(group.offsets())
    await result_of(consumer.close())
    await result_of(producer.close())
    return repr(result), state


def blocking_outcome(*arguments):
    """Run `outcome` without an event loop. With blocking clients, it never suspends."""
    with pytest.raises(StopIteration) as finished:
        outcome(*arguments).send(None)
    return finished.value.value


@cells(
    path={path: path for path in ARGUMENTS}, call={"blocking": blocking_outcome, "aio": in_asyncio(outcome)}
)
def test_handle_gives_the_result_of_its_name(scene, path, call):
    scene.fill(dataclass(int), range(3))
    assert call(scene, path, False) == call(scene, path, True)
