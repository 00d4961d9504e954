"""Record what each store contains, so that a changed program does not resume from incompatible state.

    <application>-stores     store name -> signature, such as "stream('clicks', ...) → ..."

A signature lists the steps from the sources to the store. Functions appear by name; the manifest has
digests of their code. Keys that contain a colon are not store names; see `running.decisions` and
`deployment.manifest`.
"""

import re
from typing import Final
lazy from collections.abc import Iterable, Mapping
lazy from difflib import SequenceMatcher

from streamlog.client.services.derived_topics import COMPACTED, DerivedTopics
from streamlog.client.services.internals import internal_producer
from streamlog.errors import ClosedError, TopologyChangedError
from streamlog.streams.rows.topology import THEN, changelog_topic, stores_topic
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.program import Program

DECODER: Final = re.compile(rf"{THEN}batches\(([^→]*? of [\w.-]+)\)")
"""The step of a SQL query that decodes the columns in use."""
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


def stored_entries(cluster: Cluster, application: str) -> dict[str, str]:
    """Return the latest value of each key in an application's stores topic, which need not exist."""
    topic = stores_topic(application)
    if topic not in cluster.topics:
        return {}
    with cluster.consumer(stop_at_end=True, isolation_level="read_committed") as reader:
        reader.assign([(topic, 0)])
        reader.seek_to_beginning()
        latest = {record.key: record.value for record in reader}
    return {key.decode(): value.decode() for key, value in latest.items() if key and value is not None}


def recorded(cluster: Cluster, application: str) -> dict[str, str]:
    """Return the recorded signature of each store whose changelog still exists."""
    topics, entries = set(cluster.topics), stored_entries(cluster, application)
    return {name: text for name, text in entries.items() if changelog_topic(application, name) in topics}


def check_meaning(program: Program, cluster: Cluster, name: str) -> None:
    """Raise TopologyChangedError if a store that is about to be read was computed by different steps."""
    signature = meanings_of(program)[name]
    previous = recorded(cluster, program.name).get(name, signature)
    if previous != signature:
        problem = (
            "is incomplete because its reset was interrupted"
            if previous == UNFINISHED
            else f"was computed by a different program: {difference(previous, signature)}"
        )
        raise TopologyChangedError(
            f"store {name!r} of application {program.name!r} {problem}; see app.plan()", store=name
        )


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
    with internal_producer(cluster) as producer:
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


def difference(previous: str, current: str) -> str:
    """Describe the first edit that turns one signature into another."""
    old_steps, new_steps = (DECODER.sub("", text).split(THEN) for text in (previous, current))
    for edit, *bounds in SequenceMatcher(None, old_steps, new_steps, autojunk=False).get_opcodes():
        old, new = THEN.join(old_steps[slice(*bounds[:2])]), THEN.join(new_steps[slice(*bounds[2:])])
        if edit == "replace":
            return f"it had {old} where this one has {new}"
        if edit != "equal":
            return f"{new} was added" if new else f"{old} was removed"
    old, new = (" and ".join(DECODER.findall(text)) or "no columns" for text in (previous, current))
    return f"it read {old} where this one reads {new}"
