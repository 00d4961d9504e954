"""Empty a cluster that several tests share."""

from contextlib import suppress
from typing import Any, Final, cast

from msgspec.structs import replace

from streamlog.backends.local.admin import brokers_of
from streamlog.client.cluster.sql import discard_session
from streamlog.client.services.internals import end_faults, stop_queries
from streamlog.client.services.schema_presence import TOPIC as SCHEMAS_TOPIC
from streamlog.cluster.share_groups import call
from streamlog.core.cluster.cluster_image import FLOW_TOPIC
from streamlog.core.share.share_events import ShareGroupHeartbeat
from streamlog.errors import GroupIdNotFoundError, IllegalStateError
from streamlog.testing.group_faults import remove_members
from streamlog.testing.leaks import has_disconnected, has_left_queue, share_members
from streamlog.testing.observing import observing
from streamlog.testing.replication import wait_for_followers
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.schemas import state as records
lazy from streamlog.sql.session import context_of
lazy from streamlog.streams.running.run_state import claimant

RETIRED_SUBJECT: Final = "_streamlog_reset"
"""The soft-deleted subject under which the schemas of earlier tests keep their ids."""
SQL_TOPIC: Final = "_sql"
LEAVE_EPOCH: Final = -1


def empty(cluster: Cluster, keeps_topics: bool, keeps_state: bool) -> None:
    """Implement `SharedCluster.reset`."""
    with observing():
        end_faults(cluster)  # first, because a stopped broker cannot be inspected
        if keeps_topics and not keeps_state:
            _check_no_state(cluster)
        if SQL_TOPIC in cluster.topics:
            _delete_sql(cluster)
        in_use = _groups_with_members(cluster) if keeps_topics else _groups_in_use(cluster)
        if in_use and not keeps_topics:
            raise IllegalStateError(
                f"cannot delete the topics, because group {in_use[0]!r} still has a consumer; close it, or "
                "call reset(keep_topics=True) to leave it running"
            )
        _delete_groups(cluster, in_use)
        for name in dict.fromkeys(in_use):
            _cancel_delayed_jobs(cluster, name)
        wait_for_followers(cluster, cluster.topics)  # only readable records can be deleted
        _empty_topics(cluster, keeps_topics)
        if not keeps_topics and FLOW_TOPIC in brokers_of(cluster).topics:
            cluster.delete_topic(FLOW_TOPIC)
        if not keeps_topics and SCHEMAS_TOPIC in cluster.topics:
            _delete_subjects(cluster)


def _check_no_state(cluster: Cluster) -> None:
    """Raise IllegalStateError if a running service would keep stores or periodic jobs. Queries are deleted."""
    entries = context_of(cluster).catalogue.entries().values() if SQL_TOPIC in cluster.topics else ()
    for group in sorted(
        set(_groups_with_members(cluster)) - {entry.name for entry in entries if entry.query}
    ):
        periodic = [job.id for job in cluster.share_group(group).scheduled() if job.cron or job.every]
        if kept := [*(f"the periodic job {id!r}" for id in periodic), *_filled_stores(cluster, group)]:
            raise IllegalStateError(
                f"cannot reset the cluster, because group {group!r} is still running and would keep "
                f"{', '.join(kept)} for the next test; stop it first, or pass keep_state=True"
            )


def _cancel_delayed_jobs(cluster: Cluster, group: str) -> None:
    """Cancel the jobs that run once. A service declares its periodic ones only when it starts."""
    queue = cluster.share_group(group)
    for job in list(queue.scheduled()):
        if not (job.cron or job.every):
            queue.cancel(job.id)


def _filled_stores(cluster: Cluster, group: str) -> list[str]:
    """Describe the stores of a running streams application whose logs have had records."""
    if (program := claimant(group, cluster)) is None:  # it may be connected to the listener
        logs = _changelogs(cluster, group)
    else:
        logs = [program.log_topic(spec) for spec, _ in program.topology.stores.values()]
        logs += [table.topic for table in program.global_tables]
    states = cluster.describe_partitions(logs)
    return [
        f"the state from {name!r}" for name in states if any(state.high_watermark for state in states[name])
    ]


def _empty_topics(cluster: Cluster, keeps_topics: bool) -> None:
    for topic in [cluster.topic(name) for name in cluster.topics if name != SCHEMAS_TOPIC]:
        if keeps_topics:
            for number in range(len(topic)):
                brokers_of(cluster).delete_records(topic.name, number, -1, is_forced=True)
        else:
            topic.delete()


def _delete_groups(cluster: Cluster, in_use: list[str]) -> None:
    groups: list[Any] = [*map(cluster.consumer_group, cluster.groups)]
    for group in [*groups, *map(cluster.share_group, cluster.share_groups)]:
        if group.group_id not in in_use:
            with suppress(GroupIdNotFoundError):  # it had members, but no offsets
                group.delete()
            _delete_state(cluster, group.group_id)


def _delete_state(cluster: Cluster, application: str) -> None:
    """Delete the changelogs of a stopped application. With emptied ones, it would report lost offsets."""
    if (manifest := f"{application}-stores") in cluster.topics:
        for name in [*_changelogs(cluster, application), manifest]:
            cluster.delete_topic(name)


def _changelogs(cluster: Cluster, application: str) -> list[str]:
    """Return an application's changelogs, but not those of another whose name begins with its own."""
    prefix, topics = f"{application}-", cluster.topics
    longer = tuple(f"{name}-" for name in cluster.groups if name.startswith(prefix))
    return [
        name
        for name in topics
        if name.startswith(prefix) and name.endswith("-changelog") and not name.startswith(longer)
    ]


def _delete_sql(cluster: Cluster) -> None:
    """Stop the queries, and delete their state and all definitions."""
    context = context_of(cluster)
    stop_queries(cluster)
    for entry in context.catalogue.entries().values():
        if entry.query:
            context.planner.reset(entry)
    cluster.delete_topic(SQL_TOPIC)
    discard_session(cluster)


def _groups_with_members(cluster: Cluster) -> list[str]:
    """Return the groups that have members. A service may be reconnecting, for example after the clock has advanced."""
    groups = [name for name in cluster.groups if cluster.consumer_group(name).members()]
    return groups + [name for name, _, _ in share_members(cluster)]


def _groups_in_use(cluster: Cluster) -> list[str]:
    """Remove the members whose clients have disconnected, and return the groups that have others."""
    in_use = []
    brokers = brokers_of(cluster)
    for name in cluster.groups:
        for member in cluster.consumer_group(name).members():
            if has_disconnected(cluster, name, member):
                remove_members(cluster, name, [member])
            else:
                in_use.append(name)
    for name, member_id, share_member in share_members(cluster):
        if not share_member.incarnation and has_left_queue(cluster, name, member_id):
            call(brokers, name, ShareGroupHeartbeat(member_id, LEAVE_EPOCH))
        else:
            in_use.append(name)
    return in_use


def _delete_subjects(cluster: Cluster) -> None:
    """Delete all subjects and settings. An id stays readable, because a client may have cached it."""

    def changes(state: records.State) -> tuple[None, list[records.Change]]:
        subjects = [versions for name, versions in state.subjects.items() if name != RETIRED_SUBJECT]
        schemas = [schema for versions in subjects for schema in versions.values()]
        retired = [
            replace(schema, subject=RETIRED_SUBJECT, version=schema.id, deleted=True)
            for schema in schemas
            if not schema.references
        ]
        return None, [
            *map(records.stored, retired),
            *records.removed(schemas),
            *(records.level_set(subject, None) for subject in state.levels),
            *(records.mode_set(subject, None) for subject in state.modes),
        ]

    cast(Any, cluster.schemas).log.change(changes)
