"""The partition counts of an application's real topics, for `TopologyDriver`."""

from collections.abc import Iterable

from streamlog.backends.local.opening import open_cluster
from streamlog.client.services.internals import images_of, is_remote
from streamlog.errors import ConfigError
from streamlog.streams.running.topics import input_topics
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.running.runnable import RunnableProgram


def declared_partitions(program: RunnableProgram) -> dict[str, int]:
    """Return the partition counts of an application's topics. Raise ConfigError if an input does not exist."""
    topics = [*input_topics(program), *program.outputs]
    if program.has_unopened_directory:
        with open_cluster(str(program.directory), mode="r") as reader:  # the application may be running
            counts = _counts(reader, topics)
    else:
        counts = _counts(program.cluster, topics)
    if missing := sorted(set(topics) - counts.keys() - program.outputs.keys()):
        raise ConfigError(
            f"partitions='declared' needs the topic {missing[0]!r} in the application's cluster; declare it, or "
            f"pass counts, as in partitions={{{missing[0]!r}: 4}}",
            option="partitions",
        )
    return counts


def input_partitions(program: RunnableProgram) -> dict[str, int]:
    """Return the partition counts of the inputs that exist in the application's cluster, without opening one."""
    if not program.has_cluster or program.has_unopened_directory or program.cluster.closed:
        return {}
    topics = input_topics(program)
    if is_remote(program.cluster):  # only a declaration shows that the test can reach the brokers
        formats = [(node.topic, node.key_format) for node in program.topology.nodes]
        topics = [topic for topic, format in formats if topic and format and format.is_declared]
    return _counts(program.cluster, topics) if topics else {}


def _counts(cluster: Cluster, topics: Iterable[str]) -> dict[str, int]:
    return {name: len(image.partitions) for name, image in images_of(cluster, topics).items()}
