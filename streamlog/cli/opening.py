"""Open the cluster that `--dir` names: a directory, or a Kafka cluster for the commands that support one.

Read-only commands never take the directory's lock or create anything. Commands that write share the
directory with each other and with programs that open it with `shared=True`.
"""

import argparse
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final, Literal

import streamlog
from streamlog import pitfalls
from streamlog.backends.local.opening import discard_if_unused, open_as_owner, open_for_command
from streamlog.backends.remote import KAFKA
from streamlog.cli.failures import CommandError, UsageError
from streamlog.cli.terminal import Terminal
from streamlog.client.cluster.cluster import Cluster
from streamlog.client.services.internals import backend_of
from streamlog.client.topics.topic import Topic
from streamlog.config import TopicConfig
from streamlog.core.cluster.cluster_image import INTERNAL_TOPICS
from streamlog.errors import (
    ClusterLockedError,
    ConfigError,
    StreamlogError,
    TopicAlreadyExistsError,
    TopicAuthorizationError,
    UnknownTopicOrPartitionError,
)
from streamlog.errors.wording import closest, plural
from streamlog.storage.filesystem import is_new
from streamlog.storage.format_file import read_format
lazy from streamlog.storage.guests import live_guests

RECORD_BYTES_MAX: Final = 2**31 - 1
"""The producers' `max_request_size`. It is so large that only `max.message.bytes` limits a record."""
URL_COMMANDS: Final = "topics, produce, consume, groups, queues, sql, streams, ui, connect and mirror"

type Ownership = Literal["no", "if possible", "required", "restarting"]


def is_url(location: str) -> bool:
    """Return whether a value of `--dir` names a Kafka cluster."""
    return location.startswith(KAFKA)


@contextmanager
def reading(arguments: argparse.Namespace) -> Iterator[Any]:
    """Open the cluster read-only (`mode="r"`). This works while another process owns the directory."""
    cluster = _connect(arguments)
    if cluster is None:
        require_directory(arguments.dir)
        cluster = streamlog.open(arguments.dir, mode="r")
    with cluster:
        yield cluster


@contextmanager
def writing(arguments: argparse.Namespace, *, create: bool = False, owner: Ownership = "no") -> Iterator[Any]:
    """Open the cluster for writing.

    Args:
        arguments: The command's arguments.
        create: Create a missing directory.
        owner: Whether the brokers have to run in this process. With "no", they run here only while no
            program has the directory open. "restarting" is "required" for a server that adopts later options.
    """
    connected = _connect(arguments)
    if connected is None and not create:
        require_directory(arguments.dir)
    with (
        made(arguments.dir, lambda: _open_directory(arguments, owner))
        if connected is None
        else connected as cluster
    ):
        pitfalls.ignore(cluster)  # applies --ignore-warnings to its queries
        yield cluster


def _connect(arguments: argparse.Namespace) -> Cluster | None:
    """Connect to the Kafka cluster that `--dir` names. Return None if it names a directory."""
    options = connection_options(arguments.dir, getattr(arguments, "kafka_config", None), "--kafka-config")
    if not is_url(arguments.dir) or not getattr(arguments, "accepts_url", False):
        return None
    if getattr(arguments, "brokers", None) is not None:
        raise UsageError(f"--brokers applies only to a new directory, but {arguments.dir} is a Kafka cluster")
    if hasattr(arguments, "given_sync"):
        Terminal(quiet=arguments.quiet).note("streamlog: --sync has no effect on a Kafka cluster")
    return streamlog.connect(arguments.dir, **options)


def connection_options(url: str, file: str | None, flag: str) -> dict[str, Any]:
    """Read Kafka connection options from a file of NAME=VALUE lines."""
    if file is None:
        return {}
    if not url.startswith(KAFKA):
        raise UsageError(f"{flag} applies only to Kafka clusters, but {url} is a directory")
    config: dict[str, str] = {}
    for number, line in enumerate(Path(file).read_text(encoding="utf-8").splitlines(), 1):
        name, equals, value = line.partition("=")
        if not line.strip() or line.lstrip().startswith("#"):
            continue
        if not equals:
            raise UsageError(f"{file}, line {number}: expected NAME=VALUE, such as sasl.username=alice")
        config[name.strip()] = value.strip()
    return {"config": config}


@contextmanager
def made(path: str, open_it: Callable[[], Any]) -> Iterator[Any]:
    """Open the cluster at `path` with `open_it`.

    If this call creates the directory and the command fails before storing anything, remove the directory.
    Otherwise a retry could not choose a different number of brokers.
    """
    location = Path(path).absolute()
    missing = [directory for directory in (location, *location.parents) if not directory.exists()]
    try:
        with open_it() as cluster:
            try:
                yield cluster
            except BaseException:
                discard_if_unused(cluster)
                raise
    except BaseException:
        for directory in missing:
            with suppress(OSError):  # not empty, or never created
                directory.rmdir()
        raise


@contextmanager
def topic_to_write(cluster: Cluster, arguments: argparse.Namespace, *, create: bool) -> Iterator[Topic]:
    """Yield the topic to write to.

    If the command fails, delete a newly created topic that is still empty, unless another process may be
    using it by now.
    """
    name = arguments.topic
    is_new = create and name not in cluster.topics
    if is_new:
        config = dict(getattr(arguments, "config", ()))
        try:
            cluster.create_topic(name, arguments.partitions or 1, arguments.replication_factor, config)
        except TopicAlreadyExistsError:  # another process was faster
            is_new = False
    topic = topic_of(cluster, name, arguments.dir)
    try:
        yield topic
    except BaseException:
        if is_new:
            with suppress(StreamlogError):
                if _is_only_writer(cluster) and not any(partition.log_end_offset for partition in topic):
                    topic.delete()
        raise


def _is_only_writer(cluster: Cluster) -> bool:
    """Return whether no other process has the cluster open for writing. On Kafka, that is never certain."""
    if not cluster.is_owner:
        return False
    backend = backend_of(cluster)
    return all(guest.incarnation == backend.own_name for guest in live_guests(backend.directory.location))


def _open_directory(arguments: argparse.Namespace, owner: Ownership) -> Any:
    reject_url(arguments.dir, "--dir")
    # None means as many as the directory has, or 1 if it is new.
    brokers = getattr(arguments, "brokers", None)
    replicas = getattr(arguments, "replication_factor", None) or 1
    # Fail before creating the directory, because it would keep this number of brokers.
    if replicas > (brokers or 1) and is_new(Path(arguments.dir)):
        raise UsageError(
            f"--replication-factor {replicas} requires at least {replicas} brokers; add --brokers {replicas} to create "
            f"{arguments.dir} with that many"
        )
    sync, config = getattr(arguments, "given_sync", None), dict(getattr(arguments, "cluster_config", ()))
    try:
        if owner != "no":
            try:
                return open_as_owner(
                    arguments.dir,
                    brokers=brokers,
                    sync=sync,
                    config=config,
                    takes_over=owner != "if possible",
                    restarts=owner == "restarting",
                )
            except ClusterLockedError, ConfigError:
                if owner != "if possible":
                    raise
        return open_for_command(arguments.dir, brokers=brokers, sync=sync, config=config)
    except ConfigError as error:
        if error.option != "brokers" or error.allowed is None:
            raise
        raise UsageError(
            f"--brokers {brokers}: {arguments.dir} has {plural(int(error.allowed), 'broker')}; omit --brokers. To add a "
            "broker, call cluster.add_broker() in Python"
        ) from error


def require_directory(path: str, argument_name: str = "--dir") -> None:
    """Reject a path that is not a streamlog directory, before anything is created there."""
    if path.startswith(":memory:"):
        raise CommandError(
            f"':memory:' exists only within one process; specify a directory with {argument_name}"
        )
    reject_url(path, argument_name)
    location = Path(path)
    if not location.exists():
        raise CommandError(
            f"directory {path} does not exist; create it with `streamlog topics create NAME --dir {path}`, or choose "
            f"another with {argument_name}"
        )
    if location.is_dir() and read_format(location) is None:
        raise CommandError(
            f"{path} is not a streamlog directory (it has no FORMAT file); choose another with {argument_name}"
        )


def reject_url(path: str, argument_name: str) -> None:
    if is_url(path):
        raise UsageError(
            f"{argument_name} must be a directory, not {path}, because this command needs the stored files or "
            f"the process that owns them; the commands that accept a URL are {URL_COMMANDS}"
        )
    if "://" in path:
        raise UsageError(f"{argument_name} must be a directory or kafka://HOST:PORT, not {path}")


def require_new(path: str, fallback: str) -> None:
    """Reject a path that is not new or empty. `fallback` describes what the demo uses without --dir."""
    if not is_new(Path(path)):
        raise CommandError(
            f"{path} is not empty; give the demo a new directory, or omit --dir to run it in {fallback}"
        )


def reject_internal(name: str) -> None:
    """Reject an internal topic, which would get the wrong configuration if a user created it."""
    if name in INTERNAL_TOPICS:
        raise CommandError(
            f"topic {name!r} is internal: streamlog creates it on first use, and only streamlog can write to it; "
            f"inspect it with `streamlog topics describe {name}` or `streamlog dump {name}`"
        )


def topic_of(cluster: Cluster, name: str, directory: str, *, suggest_create: bool = True) -> Topic:
    """Return a topic, or raise a CommandError that suggests existing topics.

    With `suggest_create`, the error also shows how to create the topic.
    """
    try:
        topic: Topic = cluster.topic(name)
    except UnknownTopicOrPartitionError:
        names = cluster.topics
        near = closest(name, names)
        if near:
            hint = f"did you mean {near!r}?"
        else:
            hint = (
                f"existing topics: {', '.join(names[:8])}{', ...' if len(names) > 8 else ''}."
                if names
                else "there are no topics yet."
            )
        if suggest_create:
            hint += f" To create it, run `streamlog topics create {name} --dir {directory}`"
        raise CommandError(f"topic {name!r} does not exist in {directory}; {hint}") from None
    return topic


def config_of(topic: Topic) -> dict[str, str]:
    """Return a topic's options, or the defaults if Kafka's ACLs do not allow reading them."""
    defaults = TopicConfig().dotted()
    try:
        return {**defaults, **topic.config}
    except TopicAuthorizationError:
        return defaults


def partitions_of(topic: Topic, wanted: list[int] | None) -> list[int]:
    """Validate and return the requested partitions, or return all of them if none were requested."""
    if not wanted:
        return list(range(len(topic)))
    for number in wanted:
        if number >= len(topic):
            raise CommandError(
                f"topic {topic.name!r} has no partition {number}; it has {len(topic)}, numbered from 0 to "
                f"{len(topic) - 1}"
            )
    return sorted(set(wanted))
