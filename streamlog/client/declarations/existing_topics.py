"""Check an existing topic against the arguments of `create_topic(..., exist_ok=True)`.

Each argument must equal either the topic's present value or the one that it was created with. A program
therefore still starts after an operator has altered its topic.
"""

from collections.abc import Mapping, Sequence

from streamlog.client.cluster_core import backend_of, is_remote
from streamlog.client.declarations.default_retention import adopt_week
from streamlog.client.declarations.stated_retention import LIMITS
from streamlog.client.services.cluster_clients import admin_of
from streamlog.core.cluster.topic_changes import is_event_store
from streamlog.errors import TopicAlreadyExistsError
lazy from streamlog.client.services.cluster_clients import ClusterClients


def check_declaration(
    cluster: ClusterClients,
    name: str,
    partitions: int | None,
    replication_factor: int | None,
    overrides: Mapping[str, str],
    outdated: Sequence[tuple[str, object, object]] = (),
) -> None:
    """Raise TopicAlreadyExistsError, with the call that changes the topic, unless it matches.

    `outdated` has further options that are known to differ, with their wanted and their present values.
    """
    admin_of(cluster).wait_for_topic(name)
    topic = cluster.topic(name)
    original = backend_of(cluster).topic(name).original
    handle = f"cluster.topic({name!r})"

    def mismatch(option: str, wanted: object, existing: object, change: str) -> TopicAlreadyExistsError:
        remark = " (Kafka does not record how a topic was created)" if is_remote(cluster) else ""
        # A declaration cannot omit a retention that an earlier one has stated.
        keeping = f"pass {option.replace('.', '_')}={existing}" if option in LIMITS else "omit the argument"
        return TopicAlreadyExistsError(
            f"topic {name!r} already exists with {option}={existing}, not {wanted}{remark}; {keeping} "
            f"to use the topic as it is{change}",
            topic=name,
            option=option,
            value=wanted,
            existing=existing,
        )

    if partitions not in (None, len(topic), original and original.partitions):
        can_grow = isinstance(partitions, int) and partitions > len(topic)
        change = (
            f", or change it with {handle}.add_partitions({partitions})"
            if can_grow
            else ", because partitions cannot be removed"
        )
        if is_event_store(backend_of(cluster).topic(name).config):
            change = ", because an event store cannot change its partitions"
        raise mismatch("partitions", partitions, len(topic), change)
    if replication_factor not in (None, topic.replication_factor, original and original.replication_factor):
        change = f", or change it with cluster.reassign({name!r}, ...)"
        raise mismatch("replication_factor", replication_factor, topic.replication_factor, change)
    if different := [
        *admin_of(cluster).different_options(name, adopt_week(cluster, name, overrides)),
        *outdated,
    ]:
        changes = {option: overrides.get(option, str(wanted)) for option, wanted, _ in different}
        values = {option: _literal(text) for option, text in changes.items()}
        error = mismatch(*different[0], f", or change it with {handle}.alter_config({values!r})")
        error.facts["changes"] = changes
        raise error from None


def _literal(text: str) -> int | str:
    """Return a stored value as a program would write it."""
    return int(text) if text.removeprefix("-").isdecimal() else text
