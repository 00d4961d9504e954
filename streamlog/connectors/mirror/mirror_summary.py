"""Describe the programs that a mirror moves, and what stays behind. Nothing is changed."""

import os
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any, Final
from urllib.parse import unquote

from streamlog.client.declarations.descriptions import declarations_of
from streamlog.client.declarations.holds import describe_holds
from streamlog.client.scheduling.stored import SCHEDULE_PREFIX
from streamlog.client.services.flow_registry import Component, components
from streamlog.client.services.internals import backend_of, is_remote
from streamlog.client.services.sql_exports import CATALOGUE
from streamlog.connectors.mirror.mirror_topics import LOCAL_OPTIONS
from streamlog.errors import AuthorizationError
from streamlog.streams.deployment.moving import STORES, applications
from streamlog.values.descriptions import TABLE
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.connectors.mirror.mirror_topics import MirroredTopic

HOLD_OPTIONS: Final = {"tombstones": "delete.retention.ms", "versions": "min.compaction.lag.ms"}


def summarize(
    source: Cluster,
    target: Cluster,
    topics: Mapping[str, MirroredTopic],
    groups: list[str],
    running: Collection[str],
) -> tuple[list[str], list[str]]:
    """Return descriptions of the programs that can resume on the target, and of what is not copied.

    `running` has the groups of the applications and queries that have advanced during the copy.
    """
    existing = set(source.topics)
    source_groups = source.groups
    state = applications(existing)
    moved = []
    left = list(_omitted_options(target, topics))
    described: list[Component] = []
    with suppress(AuthorizationError):
        described = [part for part in components(source).values() if part.group in (None, *source_groups)]
    for part in described:
        needed = {*(part.inputs or part.outputs), *part.internal}
        if part.kind in ("application", "query"):
            needed |= {f"{part.group}{STORES}", *state.get(part.group or "", ())}
        if part.kind == "group" or needed.isdisjoint(topics):
            continue
        if part.kind == "query":
            needed |= {CATALOGUE, *part.outputs}
        missing = sorted(needed.intersection(existing).difference(topics))
        if part.group not in (None, *groups):
            missing.append(f"the group {part.group}")
        if missing:
            left.append(f"{part.kind} {part.name!r}, which also needs {', '.join(missing)}")
        elif part.group in running:
            left.append(
                f"{part.kind} {part.name!r}, which was running during the copy; it does not start on the target until "
                "you stop it and mirror again, or reset it there"
            )
        else:
            moved.append(f"{part.kind} {part.name!r}")
    owners = {*state, *(part.group for part in described if part.kind in ("application", "query"))}
    for name in _state_stores(source):
        # Those are rebuilt.
        if re.sub(r"[~@]\d+$", "", name) not in owners and not name.startswith(SCHEDULE_PREFIX):
            left.append(f"state store {name!r}")
    if is_remote(target):
        left += _lost_holds(source, topics)
    return sorted(moved), left


def table_cautions(source: Cluster, target: Cluster, topics: Iterable[str]) -> list[str]:
    """Say that Kafka lacks `update`, if a program has declared a table. Nothing records whether it calls `update`."""
    if not is_remote(target):
        return []
    tables = [
        repr(name)
        for name in sorted(topics)
        if any(declaration.kind == TABLE for declaration in declarations_of(source, name))
    ]
    if not tables:
        return []
    return [
        f"update() and transact() are not available on Kafka; if a program uses them on {' or '.join(tables)}, "
        "send each change to a topic with the row's key, and apply it to the table with cluster.process()"
    ]


def _lost_holds(source: Cluster, topics: Mapping[str, MirroredTopic]) -> Iterator[str]:
    """Name the options that replace the holds on each table, unless the user has set them."""
    for name, holds in describe_holds(source, topics).items():
        options = {HOLD_OPTIONS[kept] for hold in holds for kept in hold["keeps"]}
        if missing := sorted(options.difference(topics[name].options, topics[name].inherited)):
            readers = ", ".join(f"{hold['kind']} {hold['name']!r}" for hold in holds)
            yield (
                f"the holds on table {name!r}: Kafka's compaction does not wait for {readers}; set "
                f"{' and '.join(missing)} on the topic to more than the longest pause"
            )


def _omitted_options(target: Cluster, topics: Mapping[str, MirroredTopic]) -> Iterator[str]:
    for topic in topics.values():
        if "event.store" in topic.options and is_remote(target):
            yield f"event store {topic.name!r}: conditional appends, which Kafka lacks; its events are copied"
        if topic.options.get("index") == "true" and is_remote(target):
            yield (
                f"the index of {topic.name!r}, which Kafka lacks: lookups by key will be slower, because they "
                "load or scan the topic"
            )
        if options := [option for option in topic.left_out if option not in LOCAL_OPTIONS]:
            yield f"{topic.name} is copied without {', '.join(options)} (not applicable to the target)"


def _state_stores(cluster: Cluster) -> list[str]:
    if not is_remote(cluster):
        directory: Any = backend_of(cluster).directory
        with suppress(FileNotFoundError), os.scandir(directory.streams_path) as entries:
            return sorted(unquote(entry.name) for entry in entries if entry.is_dir())
    return []
