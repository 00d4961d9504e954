"""The forms in which a sink has seen the keys of each topic, and which its target may therefore have.

They are stored before a key is written in a new one, so they outlive the records. The topic of `flow_registry` has
them, without any values of keys:

    keys:CONNECTOR:TOPIC    `KeyForm` as JSON
"""

from contextlib import suppress
from typing import Any

import msgspec

from streamlog.client.services.flow_registry import latest_values, write_values
from streamlog.errors import AuthorizationError
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.record import Record

type Layout = tuple[list[str], bool]
"""The order of an object's fields, and whether it has spaces after its separators."""


class KeyForm(msgspec.Struct, omit_defaults=True):
    """The forms of one topic's keys, oldest first."""

    layouts: list[Layout] = []
    scales: list[Any] = []
    """Keys that have the exponent of each decimal in its place, and null for other values."""
    styles: list[tuple[str, int]] = []
    """The zones and numbers of digits of timestamps."""


class KeyForms:
    """The forms of one connector."""

    def __init__(self, cluster: Cluster, connector: str) -> None:
        self._cluster = cluster
        self._connector = connector
        self._forms: dict[str, KeyForm] = {}
        self._stored: dict[str, bytes] = {}

    def of(self, topic: str) -> KeyForm:
        """Return a topic's forms, which the caller may extend."""
        if topic not in self._forms:
            self._stored[topic] = b"{}"
            with suppress(AuthorizationError):
                self._stored[topic] = (
                    latest_values(self._cluster).get(forms_key(self._connector, topic)) or b"{}"
                )
            self._forms[topic] = msgspec.json.decode(self._stored[topic], type=KeyForm)
        return self._forms[topic]

    def oldest(self, topic: str) -> list[Record]:
        """Return the first record of each partition, whose forms a release that stored none has used."""
        first = [record for partition in self._cluster.topic(topic) for record in partition.read(0, 1)]
        return sorted(first, key=lambda record: record.timestamp)

    def save(self) -> None:
        """Store the forms that have been added."""
        for topic, form in self._forms.items():
            if (encoded := msgspec.json.encode(form)) != self._stored[topic]:
                with suppress(AuthorizationError):
                    write_values(self._cluster, {forms_key(self._connector, topic): encoded})
                self._stored[topic] = encoded


def forms_key(connector: str, topic: str) -> bytes:
    """Return the key under which the forms are stored."""
    return f"keys:{connector}:{topic}".encode()
