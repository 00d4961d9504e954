"""Stop an application whose key class has gained a field, before a record is counted in a second group.

A function computes the keys, so only a run can notice this. It marks the store, which makes later starts refuse too.
"""

from msgspec.structs import replace

from streamlog.errors import TopologyChangedError
from streamlog.streams.deployment.findings import ACCEPT, REBUILD, Finding, Kind
from streamlog.streams.deployment.manifest import KEY_FIELD, MANIFEST, read_recorded, write_recorded
from streamlog.streams.rows.topology import changelog_topic
from streamlog.streams.tasks.store_signatures import stored_entries
lazy from streamlog.streams.program import Program


def check_key_field(program: Program, store: str, field: str) -> None:
    """Raise TopologyChangedError for a field that stored keys lack, unless the user has accepted that."""
    cluster, name = (program.substitute or program).cluster, program.name
    manifest = read_recorded(cluster, name).manifest
    if manifest is None or store not in manifest.stores or changelog_topic(name, store) not in cluster.topics:
        return
    noticed = f"{cluster.topic(changelog_topic(name, store)).topic_id} {field}"
    if stored_entries(cluster, name).get(KEY_FIELD + store) == noticed and store in manifest.active:
        return
    flaw = f"has keys without the field {field}, so new records would be counted in separate groups"
    manifest.stores[store] = replace(manifest.stores[store], is_retired=True, retired_at=None, flaw=flaw)
    write_recorded(cluster, name, {MANIFEST: manifest, KEY_FIELD + store: noticed})
    finding = Finding(Kind.STALE, store, f"store {store!r} {flaw}", (REBUILD, ACCEPT))
    raise TopologyChangedError(f"{program.subject} has stopped: {finding}", store=store, is_mistake=True)
