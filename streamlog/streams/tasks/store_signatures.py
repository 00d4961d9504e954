"""Record what each store contains, so that a changed program does not resume from incompatible state.

    <application>-stores     store name -> signature, such as "stream('clicks', ...) → ..."

A signature lists the steps from the sources to the store. Functions appear by name, so a change inside a
function is not detected. Keys that contain a colon are not store names; see `running.decisions`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from streamlog.client.cluster.derived_topics import COMPACTED, DerivedTopics
from streamlog.errors import ClosedError, TopologyChangedError
from streamlog.streams.rows.topology import THEN, changelog_topic, stores_topic

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from streamlog.client.cluster.cluster import Cluster
    from streamlog.streams.program import Program

UNFINISHED: Final = ""
"""The signature of a store that is being rebuilt."""


def meanings_of(program: Program) -> dict[str, str]:
    """Return the signature of each store, except for tables that are restored from their source topic."""
    signatures = {}
    for name, (spec, node) in program.topology.stores.items():
        if spec.source_topic is None:
            windows = "" if spec.windows is None else f" in {spec.windows}"
            signatures[name] = f"{node.meaning}{windows}, as {spec.format.name}"
    return signatures


def recorded(cluster: Cluster, application: str) -> dict[str, str]:
    """Return the recorded signature of each store whose changelog still exists."""
    topics = cluster.topics
    if stores_topic(application) not in topics:
        return {}
    latest: dict[str, str] = {}
    with cluster.consumer(stop_at_end=True, isolation_level="read_committed") as reader:
        reader.assign([(stores_topic(application), 0)])
        reader.seek_to_beginning()
        for record in reader:
            name = (record.key or b"").decode()
            latest.pop(name, None)
            if record.value is not None:
                latest[name] = record.value.decode()
    return {name: text for name, text in latest.items() if changelog_topic(application, name) in topics}


def check_meanings(program: Program, cluster: Cluster) -> dict[str, str]:
    """Compare the program's signatures with the recorded ones, and return those of new stores.

    Raises:
        TopologyChangedError: A store was computed by different steps, or its rebuild did not finish.
    """
    signatures = meanings_of(program)
    stored = recorded(cluster, program.name) if signatures else {}
    for name, signature in signatures.items():
        previous = stored.get(name, signature)
        if previous != signature:
            problem = (
                "is incomplete because its reset was interrupted"
                if previous == UNFINISHED
                else f"was computed by a different program: {_difference(previous, signature)}"
            )
            raise TopologyChangedError(
                f"store {name!r} of application {program.name!r} {problem}; call app.reset({name!r}) to "
                "rebuild it from its inputs, or rename the store",
                store=name,
            )
    return {name: signature for name, signature in signatures.items() if name not in stored}


def note_meanings(
    cluster: Cluster, application: str, meanings: Mapping[str, str | None], inputs: Iterable[str] = ()
) -> None:
    """Write entries to the stores topic. A value of None deletes an entry.

    Args:
        inputs: The topics to replicate the stores topic like, if it has to be created.
    """
    if not meanings:
        return
    topic = stores_topic(application)
    if topic not in cluster.topics:
        DerivedTopics(cluster, inputs).create(topic, 1, COMPACTED)
    with cluster.producer() as producer:
        for name, text in meanings.items():
            producer.send(topic, None if text is None else text.encode(), key=name.encode())
        producer.flush()


def unused(program: Program) -> list[str]:
    """Return the stores that an earlier version of the program left and this one does not use."""
    try:
        stored = recorded(program.cluster, program.name)
    except ClosedError:
        return []
    return sorted(stored.keys() - program.topology.stores.keys())


def _difference(previous: str, current: str) -> str:
    """Describe the first step in which two signatures differ."""
    steps = zip(previous.split(THEN), current.split(THEN), strict=False)
    old, new = next(
        ((old_step, other) for old_step, other in steps if old_step != other), (previous, current)
    )
    return f"it had {old} where this one has {new}"
