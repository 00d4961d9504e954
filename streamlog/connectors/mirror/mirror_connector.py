"""A connector that continuously mirrors another cluster's topics, configuration and committed offsets.

    worker.source("orders", connectors.mirror("kafka://broker:9092"), to="orders")    # one topic, same name
    worker.source("copy", connectors.mirror("kafka://broker:9092", ["orders", "log-*"]))

The connector runs `mirror_run` in a worker. It shares its positions with the `streamlog mirror` command, so
either can resume where the other stopped. Records are copied unchanged, so transforms and dead-letter topics
are not supported. `mirror_run` is imported on first use, because it loads streams and SQL.
"""

from collections.abc import Mapping
from contextlib import ExitStack
from typing import Any

import msgspec

from streamlog.backends.remote import KAFKA
from streamlog.client.handles import OMITTED, selection
from streamlog.client.services.internals import AsyncCluster, blocking_of
from streamlog.connectors.running.connector import Connector
from streamlog.connectors.running.options import Options
from streamlog.errors import ConfigError, IllegalStateError
from streamlog.record import TopicPartition
lazy from streamlog.backends.connecting import check_location
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.connectors.mirror.mirror_positions import Positions
lazy from streamlog.connectors.mirror.mirror_run import Mirror, open_source
lazy from streamlog.connectors.mirror.mirror_topics import Wanted, describe_topics, select_topics

STEP_SECONDS = 0.25
OPTIONS = ("errors_retry_timeout", "errors_retry_delay_max_ms")


def mirror(
    source: Cluster | AsyncCluster | str,
    topics: Wanted = OMITTED,
    *,
    groups: Wanted = OMITTED,
    append: bool = False,
    schemas: bool = True,
) -> MirrorSource:
    """Create a source that copies topics from another cluster exactly once. See `streamlog.mirror`.

    Args:
        source: A cluster, a directory (which may be in use) or `kafka://host:port`.
        topics: Topic names, which may contain `*`, or a compiled regular expression. Defaults to the topic
            passed to `Worker.source` as `to`, or to all topics if there is none.
        groups: The consumer groups whose committed offsets are copied, in the same forms as `topics`.
            Defaults to all groups. Pass `[]` to copy none.
        append: Whether to append to topics that have records of their own in the worker's cluster.
        schemas: Whether to copy schemas. Pass `False` if the copies will be read with the source's registry.

    Returns:
        A source to pass to `Worker.source`.

    Raises:
        ConfigError: `source` is a URL with another scheme.
    """
    if isinstance(source, str) and not source.startswith(KAFKA):
        check_location(source)
    topics = selection("topics", topics)
    groups = selection("groups", groups)
    return MirrorSource(blocking_of(source), topics, groups, {"append": append, "schemas": schemas})


class MirrorSource(msgspec.Struct, frozen=True):
    """The cluster, topics and consumer groups to mirror."""

    source: "Cluster | str"
    topics: Any
    groups: Any
    options: dict[str, Any]
    """The other arguments of `Mirror`."""

    def connector(self, cluster: Cluster, name: str, options: Options, to: str | None) -> MirrorConnector:
        """Create the connector that mirrors into `cluster`. Raise `ConfigError` for unsupported options."""
        if to is not None and self.topics is not None:
            raise ConfigError(
                f"connector {name!r}: to={to!r} cannot be used with a mirror that specifies topics; pass only one "
                "of the two",
                option="to",
                value=to,
            )
        for option in options.__struct_fields__:
            if option not in OPTIONS and getattr(options, option) != getattr(Options(), option):
                raise ConfigError(
                    f"connector {name!r}: a mirror does not support {option}, because it copies records unchanged; "
                    f"supported options: {', '.join(OPTIONS)}",
                    option=option,
                )
        if to is None:
            return MirrorConnector(cluster, name, options, self, [])
        if to not in cluster.topics:  # create it now, because a sink may be about to read it
            with ExitStack() as stack:
                stack.enter_context(
                    Mirror(self.opened(stack), cluster, [to], groups=[], **self.options)
                ).begin()
        return MirrorConnector(cluster, name, options, msgspec.structs.replace(self, topics=[to]), [to])

    def opened(self, stack: ExitStack) -> Cluster:
        """Return the source cluster. If it was given as a string, open it and register it with `stack`."""
        return stack.enter_context(open_source(self.source)) if isinstance(self.source, str) else self.source


class MirrorConnector(Connector):
    """A connector that runs a mirror until it is stopped or has copied all available records."""

    kind = "source"

    def offsets(self) -> dict[TopicPartition, int]:
        """Return the next source offset to copy for each partition."""
        with ExitStack() as stack:
            source = self.subject.opened(stack)
            positions = Positions(self.cluster, source.cluster_id)
            positions.load(read_only=True)
            topics = describe_topics(source, self.cluster, select_topics(source, self.subject.topics))
            points = {place.tp: positions.newest(place) for topic in topics for place in topic.places}
            return {tp: point.source for tp, point in points.items() if point is not None}

    def alter_offsets(self, offsets: Mapping[TopicPartition, int] | None) -> None:
        """Raise `IllegalStateError`, because changing the offsets would cause gaps or duplicates."""
        raise IllegalStateError(
            f"cannot alter the offsets of connector {self.name!r}: a mirror always resumes after the last copied "
            "record. To copy a topic again, delete it from the target cluster"
        )

    def _work(self) -> None:
        with ExitStack() as stack:
            source = self.subject.opened(stack)
            while not self._run_once(source) and not self.is_stopping:
                pass

    def _run_once(self, source: Cluster) -> bool:
        """Run the mirror once and return whether the connector is done.

        If asked to finish while following the source, return `False`. The next call then copies up to the
        current end offsets and returns `True`.
        """
        subject, follow = self.subject, not self.is_ending
        with Mirror(
            source, self.cluster, subject.topics, groups=subject.groups, follow=follow, **subject.options
        ) as run:
            run.begin()
            self.topics = list(run.topics)
            while not run.at_end:
                if not self.should_continue():
                    return True
                if follow and self.is_ending:
                    return False
                self.succeed(run.step(STEP_SECONDS))
                if follow:
                    run.refresh()
                    self.topics = list(run.topics)
            run.copy_offsets()
            run.require_complete()
            return True
