"""Remove what a source connector has stored: its position, and its replication slot if it has one.

Invariant: the slot is dropped first, because only the position leads to it.
"""

from collections.abc import Iterable
from typing import Any

import msgspec

from streamlog.client.services.internals import internal_producer
from streamlog.connectors.databases.postgres_source import drop_slot, slot_name
from streamlog.connectors.files.earlier_reads import file_positions, shared_logs
from streamlog.connectors.old_positions import SHARES_FIELD
from streamlog.connectors.running.positions import (
    TOPIC,
    identity_of,
    key_of,
    stored_fields,
    wait_until_stable,
)
from streamlog.connectors.running.source_part import PREFIX
from streamlog.errors import ConfigError, ConnectorError
lazy from streamlog.client.cluster.cluster import Cluster


def slots(cluster: Cluster) -> dict[str, str]:
    """Return the replication slot of each connector that has one."""
    stored = stored_fields(cluster) if TOPIC in cluster.topics else {}
    return {name: slot for (name, _), fields in stored.items() if (slot := _slot(cluster, name, fields))}


def clear_source(cluster: Cluster, name: str, url: str | None) -> None:
    """Drop a source's slot and delete its positions. `url` replaces the stored one, which has no password."""
    known = stored_fields(cluster) if TOPIC in cluster.topics else {}
    for part in sorted({part for part, _ in known if part.partition("/")[0] == name}):
        with internal_producer(
            cluster, transactional_id=PREFIX + part
        ) as producer:  # this fences an earlier run
            wait_until_stable(cluster, part)
            stored = {
                key[1]: fields for key, fields in stored_fields(cluster).items() if key[0] == part and fields
            }
            for fields in stored.values():
                _release(cluster, name, fields, url)
            for topic_id, fields in stored.items():
                _delete(producer, part, topic_id, fields)


def adopted_logs(cluster: Cluster, name: str) -> dict[tuple[str, str], list[str]]:
    """Return the position fields from which a file source would adopt its logs again, by connector and topic."""
    positions = file_positions(cluster)
    return {
        (other, topic): fields
        for (other, topic), position in positions.items()
        if other != name and (name, topic) in positions
        if position.get(SHARES_FIELD) or positions[name, topic].get(SHARES_FIELD)
        if (fields := shared_logs(positions[name, topic], position))
    }


def clear_fields(cluster: Cluster, name: str, topic: str, fields: Iterable[str]) -> None:
    """Delete some fields of a source's position."""
    with internal_producer(cluster, transactional_id=PREFIX + name) as producer:
        _delete(producer, name, cluster.topic(topic).topic_id, fields)


def _slot(cluster: Cluster, name: str, fields: dict[str, bytes]) -> str | None:
    if not fields.keys() >= {"lsn", "database"}:
        return None
    if "slot" in fields:
        return msgspec.json.decode(fields["slot"], type=str)
    return slot_name(name, identity_of(cluster, stored_fields(cluster), name))


def _release(cluster: Cluster, name: str, fields: dict[str, bytes], url: str | None) -> None:
    if (slot := _slot(cluster, name, fields)) is None:
        return
    url = msgspec.json.decode(fields.get("url", b"null")) if url is None else url
    remedy = (
        "Give the database's URL, with its password, as --url (url= in Python), or '' to leave the slot alone"
    )
    if url is None:
        raise ConfigError(f"connector {name!r} has the replication slot {slot}. {remedy}", option="url")
    try:
        if url:
            drop_slot(url, slot)
    except ConnectorError as error:
        raise ConnectorError(f"connector {name!r} is unchanged: {error}. {remedy}", connector=name) from None


def _delete(producer: Any, part: str, topic_id: str, fields: Iterable[str]) -> None:
    with producer.transaction():
        producer.send_many(TOPIC, [(key_of(part, field, topic_id), None) for field in fields])
