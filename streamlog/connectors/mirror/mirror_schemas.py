"""Copy the schemas of the mirrored topics, with their IDs, if the registry's own topic is not among them.

A topic's schemas are the subjects named after it, those whose IDs its records carry, and all that they refer to.
Nothing is written to a registry that another server manages, or that uses an ID or a version for another schema.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from functools import partial
from typing import TYPE_CHECKING

from streamlog import pitfalls
from streamlog.client.cluster.schemas import TOPIC
from streamlog.connectors.mirror.mirror_entries import Entry, write_entries
from streamlog.errors import AuthorizationError, ConfigError
from streamlog.schemas import frames
from streamlog.schemas.log import OTHER_REGISTRY, SchemaLog
from streamlog.schemas.state import State, level_set, stored

if TYPE_CHECKING:
    from streamlog.client.producing.producer import Producer
    from streamlog.client.schema_registry import RegisteredSchema
    from streamlog.connectors.mirror.mirror_copies import Copies
    from streamlog.connectors.mirror.mirror_positions import Place
    from streamlog.record import Record


class Schemas:
    """Copies schemas.

    Attributes:
        subjects: The subjects that belong to the mirrored topics.
        problem: The reason why they stay behind, if they do.
    """

    def __init__(self, copies: Copies) -> None:
        self._copies = copies
        self._source, self._target = SchemaLog(copies.source), SchemaLog(copies.target)
        self._used_ids: set[int] = set()
        self._is_needed = False
        self.subjects: set[str] = set()
        self.problem = ""

    def check(self, topics: Collection[str]) -> list[RegisteredSchema]:
        """Return the schemas to copy. Raise `ConfigError` if the registry's topic would replace the target's IDs."""
        self._is_needed, self.problem = False, ""
        if not self._source.exists:
            return []
        try:
            schemas = self._source.read(partial(self._select, topics))
            if schemas:
                self.problem = self._target.read(partial(_conflict, schemas, TOPIC not in topics))
            if TOPIC in topics and self.problem:
                raise ConfigError(
                    f"cannot mirror {TOPIC}, because {self.problem}; choose other topics or another target",
                    option="topics",
                    value=TOPIC,
                )
            if TOPIC in topics:
                return []
            if schemas and self._copies.target.consumer_group(OTHER_REGISTRY).state not in ("Empty", "Dead"):
                self.problem = "a registry server manages the target's schemas"
        except AuthorizationError as error:
            self.problem = str(error)
            return []
        if self.problem:
            message = f"they are not copied, because {self.problem}"
            pitfalls.warn(
                "mirror-omits-schemas", f"schemas of {', '.join(sorted(self.subjects))}", message, count=0
            )
        self._is_needed = not self.problem
        return schemas if self._is_needed else []

    def has_new_ids(self, records: Iterable[Record]) -> bool:
        """Note the schemas that some records use, and return whether `copy` must run before they are written."""
        if not self._is_needed:
            return False
        found = {
            frames.frame_of(frames.with_header_frame(data, record.headers, header))
            for record in records
            for data, header in ((record.key, frames.KEY_HEADER), (record.value, frames.VALUE_HEADER))
            if data and (data[0] <= 1 or record.headers)
        }
        names = {frames.identifier(frame) for frame in found if frame} - self._used_ids

        def registered(state: State) -> set[int]:
            return {
                state.ids.get(name, 0) if isinstance(name, str) else name for name in names
            } & state.uses.keys()

        new = self._source.read(registered) - self._used_ids if names else set()
        self._used_ids |= new
        return bool(new)

    def copy(self, producer: Producer, topics: Mapping[str, Place]) -> None:
        """Write the versions and compatibility levels that are new or have changed."""
        if schemas := self.check(topics):
            levels = self._source.read(lambda state: dict(state.levels))
            changes = [
                *map(stored, schemas),
                *(level_set(name, levels[name]) for name in self.subjects if name in levels),
            ]
            entries = [Entry(topics[min(topics)], key, value or b"") for key, value in changes]
            write_entries(self._copies, producer, TOPIC, entries, ())

    def _select(self, topics: Collection[str], state: State) -> list[RegisteredSchema]:
        pending = [name for name in state.subjects if TOPIC in topics or name.rpartition("-")[0] in topics]
        for used in self._used_ids:
            users = {subject for subject, _ in state.uses.get(used, ())}
            pending += users if users.isdisjoint(pending) else ()
        self.subjects, schemas = set(), []
        while pending:
            if (subject := pending.pop()) not in self.subjects:
                self.subjects.add(subject)
                for schema in state.subjects.get(subject, {}).values():
                    schemas.append(schema)
                    pending += [reference.subject for reference in schema.references]
        return sorted(schemas, key=lambda schema: schema.id)


def _conflict(schemas: list[RegisteredSchema], compares_versions: bool, target: State) -> str:
    for schema in schemas:
        for other in target.uses.get(schema.id, {}).values():
            if other.context == schema.context and other.schema != schema.schema:
                return f"the target uses the ID {schema.id} for another schema"
        taken = target.subjects.get(schema.subject or "", {}).get(schema.version or 0)
        if compares_versions and taken is not None and taken.id != schema.id:
            return f"version {schema.version} of {schema.subject} has another ID in the target"
    return ""
