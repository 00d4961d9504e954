"""The implementation of the `pytest_streamlog` fixtures: a fresh cluster per test, and reports about it.

    options --> open(":memory:") --> the test --> fail if anything is left open (`leaks`) --> close

The plugin is a separate top-level module, so that a run without these fixtures does not import streamlog.
"""

import re
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, Final
from zlib import crc32

import msgspec

from streamlog.backends.local.admin import brokers_of
from streamlog.backends.local.opening import open_cluster
from streamlog.client.cluster.cluster import Cluster
from streamlog.client.cluster.listening import mark_temporary
from streamlog.client.cluster.schemas import remote_registry, with_registry
from streamlog.config.tool_defaults import with_replicas
from streamlog.core.cluster.cluster_image import CONSUMER_OFFSETS_TOPIC, SCHEDULE_PREFIX
from streamlog.errors import ConfigError, StreamlogError
from streamlog.errors.wording import did_you_mean, plural
from streamlog.testing.leaks import QUEUES_MS, all_brokers_running
from streamlog.testing.observing import observing
from streamlog.testing.write_order import observe_writes
lazy from streamlog.client.cluster.queue_reports import COUNTS, queue_reports
lazy from streamlog.client.groups.consumer_group import ConsumerGroup
lazy from streamlog.client.services.queue_names import queue_names
lazy from streamlog.record import Record
lazy from streamlog.testing.moving_clock import MovingClock
lazy from streamlog.testing.request_faults import Faults
lazy from streamlog.testing.settling_members import known_starts

NAME_CHARACTERS_MAX: Final = 100
RECORDS_SHOWN: Final = 3
PARTITIONS_SHOWN: Final = 16
OUTAGE_MS: Final = 100
"""The time for which a report waits for a group while a broker is down."""


@contextmanager
def fresh_cluster(options: dict[str, Any], clock: MovingClock, seed: int) -> Iterator[Cluster]:
    """Open an in-memory cluster for tests, with the options of their markers."""
    observe_writes()
    given = with_replicas({"sync": "off", **options})
    given.pop("leaks", None)
    cluster = open_cluster(":memory:", runtime=clock.runtime(seed), **given)
    assert isinstance(cluster, Cluster)
    mark_temporary(cluster)
    with cluster:
        yield cluster


@contextmanager
def served_registry(cluster: Cluster, is_on_kafka: bool) -> Iterator[str]:
    """Serve a test cluster's schema registry, and yield its URL.

    Apache Kafka has no registry, so such a cluster is connected to that of a new in-memory cluster.
    """
    with ExitStack() as stack:
        host = stack.enter_context(open_cluster(":memory:", sync="off")) if is_on_kafka else cluster
        mark_temporary(host)
        url = stack.enter_context(host.schemas.listen(port=0)).url
        if is_on_kafka:
            with_registry(cluster, remote_registry({"schema_registry_url": url}))
        yield url


def configured_options(entries: Iterable[str]) -> dict[str, Any]:
    """Parse the `name=value` entries of the pytest option `streamlog_options`. Raises ConfigError."""
    options: dict[str, Any] = {}
    for entry in entries:
        name, _, text = entry.partition("=")
        if not name or not text:
            raise ConfigError(
                f"invalid streamlog_options {entry!r}: expected name=value without spaces, as in brokers=3",
                option="streamlog_options",
                value=entry,
                allowed="name=value",
            )
        name = "auto_create_topics" if name == "auto.create.topics.enable" else name.replace(".", "_")
        try:
            options[name] = msgspec.json.decode(text.lower() if text in ("True", "False") else text)
        except msgspec.DecodeError:
            options[name] = text
    return options


def marked_options(node: Any, name: str = "streamlog") -> dict[str, Any]:
    """Merge the options of a test's markers with a name; the closest marker wins. Raises ConfigError."""
    options: dict[str, Any] = {}
    for marker in node.iter_markers(name):
        if marker.args:
            raise ConfigError(
                f"invalid marker @pytest.mark.{name}{marker.args!r}: expected keyword arguments, "
                f"as in @pytest.mark.{name}(brokers=3)",
                option=name,
                value=marker.args,
                allowed="keyword arguments",
            )
        options = {**marker.kwargs, **options}
    return options


def seed_of(base: int, node_id: str) -> int:
    """Return a test's seed, which does not depend on the test order or on the process that runs it."""
    return crc32(f"{base} {node_id}".encode())


def topic_name(test: str) -> str:
    """Derive a valid topic name from a test's name."""
    return re.sub(r"[^A-Za-z0-9._-]+", "-", test).strip("-.")[:NAME_CHARACTERS_MAX] or "topic"


def unused_fault_warnings(faults: Faults) -> Iterator[str]:
    """Yield a warning for each fault that matched no request. It is probably unnecessary or misspelled.

    This is known only at the end of the test, since a topic may be created after its fault.
    """
    topics = [name for brokers in faults._wrapped for name in brokers.topics]
    for fault in faults.rules:
        if fault.met:
            continue
        message = f"{fault!r}: no request in this test matched this fault"
        if fault.topic is not None and fault.topic not in topics:
            message += f", and topic {fault.topic!r} does not exist{did_you_mean(fault.topic, topics)}"
        yield message


# -- failure reports -----------------------------------------------------------------------------------------


def describe_state(cluster: Cluster) -> str:
    """Describe the topics, their last records and each group's progress for a failed test's report."""
    lines = []
    try:
        with observing():
            for name in cluster.topics:
                lines += _described(f"topic {name}", _describe_topic(cluster, name))
            if all_brokers_running(cluster):
                names, options = cluster.groups, {}
            else:
                names, options = _reachable_groups(cluster), {"default_api_timeout_ms": OUTAGE_MS}
                lines.append(
                    f"some groups may be missing, because not all brokers are running: {cluster.brokers}"
                )
            for name in names:
                lines += _described(f"group {name}", _describe_group(cluster, name, options))
            for report in queue_reports(cluster, queue_names(cluster, QUEUES_MS), QUEUES_MS):
                counts = ", ".join(f"{name} {getattr(report, name)}" for name in COUNTS)
                lines.append(f"queue {report.queue}  {report.error or counts}")
    except StreamlogError as error:
        lines.append(f"cannot read the rest of the cluster state: {error}")
    return "\n".join(lines)


def _described(subject: str, lines: Iterator[str]) -> list[str]:
    """Return the lines about a topic or a group, or else why they cannot be read. The first line gets the subject."""
    try:
        first, *others = lines
    except StreamlogError as error:
        return [f"{subject}  cannot be read: {error}"]
    return [f"{subject}  {first}", *others]


def _describe_topic(cluster: Cluster, name: str) -> Iterator[str]:
    partitions = list(cluster.topic(name))[:PARTITIONS_SHOWN]
    offline = _offline(cluster, name)
    yield " ".join(
        f"{p.number}:offline"
        if p.number in offline
        else f"{p.number}:{p.log_start_offset}..{p.high_watermark}"
        for p in partitions
    )
    for partition in (partition for partition in partitions if partition.number not in offline):
        start = max(partition.log_start_offset, partition.high_watermark - RECORDS_SHOWN)
        if start < partition.high_watermark:
            records = partition.read(start, RECORDS_SHOWN, isolation_level="read_uncommitted")
            yield from (f"  {record}" for record in records)


def _offline(cluster: Cluster, topic: str) -> set[int]:
    """Return the partitions whose leaders are down or missing. Reading one would wait for the next election."""
    if all_brokers_running(cluster):
        return set()
    up = {broker.id for broker in cluster.brokers if broker.state != "down"}
    return {partition.number for partition in cluster.topic(topic) if partition.leader not in up}


def _reachable_groups(cluster: Cluster) -> list[str]:
    """Return the groups whose coordinators are running. `Cluster.groups` would wait for the others."""
    backend = brokers_of(cluster)
    running = [broker for broker in backend.brokers if not broker.paused]
    return sorted(
        {
            hosted.group_id
            for broker in (running if CONSUMER_OFFSETS_TOPIC in backend.topics else ())
            for hosted in broker.coordinators.groups.groups()
            if not (hosted.machine.is_vacant or hosted.group_id.startswith(SCHEDULE_PREFIX))
        }
    )


def _describe_group(cluster: Cluster, name: str, options: dict[str, Any]) -> Iterator[str]:
    group = cluster.consumer_group(name, **options)
    if not group.members() and (starts := known_starts(cluster, name)):
        group = cluster.consumer_group(name, sorted({tp.topic for tp in starts}), **options)
    offsets = group.offsets()
    if any(
        _offline(cluster, topic)
        for topic in {*group.topics, *(tp.topic for tp in offsets)} & {*cluster.topics}
    ):
        progress = f"lag unknown, committed { {str(tp): offset for tp, offset in offsets.items()} }"
    else:
        progress = _describe_progress(group)
    yield f"{group.state}, {plural(len(group.members()), 'member')}, {progress}"


def _describe_progress(group: ConsumerGroup) -> str:
    lag = {str(tp): count for tp, count in group.lag().items()}
    lagging = {name: count for name, count in lag.items() if count}
    if lagging:
        return f"lag {lagging}"
    return f"no lag on {', '.join(lag)}" if lag else "no committed offsets"


def compare_records(left: Any, right: Any) -> list[str] | None:
    """Compare two records, or two lists of records, field by field. Return None for other values."""
    pairs = [("", left, right)]
    if isinstance(left, (list, tuple)) and isinstance(right, (list, tuple)):
        pairs = [(f"[{i}] ", first, other) for i, (first, other) in enumerate(zip(left, right, strict=False))]
    lines = [
        f"{where}{name}: {getattr(first, name)!r} != {getattr(other, name)!r}"
        for where, first, other in pairs
        if isinstance(first, Record) and isinstance(other, Record)
        for name in Record.__struct_fields__
        if getattr(first, name) != getattr(other, name)
    ]
    if not lines:
        return None
    if isinstance(left, (list, tuple)) and len(left) != len(right):
        lines.append(f"{plural(len(left), 'record')} != {plural(len(right), 'record')}")
    return ["records differ", *lines]
