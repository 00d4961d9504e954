"""Copy the schemas of the mirrored topics, with their IDs, if the registry's own topic is not among them.

A topic's schemas are the subjects named after it, those whose IDs its records carry, and all that they refer to.
Nothing is written to a registry that another server manages, or that uses an ID or a version for another schema.
"""

from collections.abc import Collection, Iterable, Mapping
from functools import partial
from itertools import islice
from typing import Final

from streamlog.client.services.schema_presence import TOPIC, has_remote_registry
from streamlog.connectors.mirror.mirror_entries import Entry, write_entries
from streamlog.connectors.running.committed_records import read_records
from streamlog.errors import AuthorizationError, ConfigError, SchemaNotFoundError, SchemaRegistryError
from streamlog.errors.wording import plural
from streamlog.schemas import frames
from streamlog.schemas.log import OTHER_REGISTRY, SchemaLog
from streamlog.schemas.state import State, level_set, stored
lazy from streamlog.client.producing.producer import Producer
lazy from streamlog.client.schema_registry import RegisteredSchema, SchemaRegistry
lazy from streamlog.connectors.mirror.mirror_copies import Copies
lazy from streamlog.connectors.mirror.mirror_positions import Place
lazy from streamlog.record import Record

SAMPLE_RECORDS: Final = 10_000
"""The number of records of each partition in which a dry run looks for schema IDs."""
IMPORT_ADVICE: Final = (
    "import them into a registry in which their IDs are free (set each subject's mode to IMPORT, and register its "
    "versions with their id and version), and pass that registry as schema_registry_url"
)


class Schemas:
    """Copies schemas.

    Attributes:
        subjects: The subjects that belong to the mirrored topics.
        problem: The reason why they stay behind, if they do.
    """

    def __init__(self, copies: Copies, is_wanted: bool) -> None:
        self._is_wanted = is_wanted
        self._copies = copies
        self._source, self._target = SchemaLog(copies.source), SchemaLog(copies.target)
        self._used_ids: set[int] = set()
        self._is_needed = False
        self.subjects: set[str] = set()
        self.problem = ""
        self._has_misfits = False

    def check(self, topics: Collection[str]) -> list[RegisteredSchema]:
        """Return the schemas to copy. Raise `ConfigError` if the registry's topic would replace the target's IDs."""
        self._is_needed, self.problem, self._has_misfits = False, "", False
        if not (self._is_wanted and self._source.exists):
            return []
        try:
            schemas = self._source.read(partial(self._select, topics))
            obstacle = self._obstacle(schemas, TOPIC in topics) if schemas else ""
            problem = obstacle
            if schemas and has_remote_registry(self._copies.target):  # programs use it, and not the topic
                problem = self._ask_registry(schemas, are_written=not obstacle)
            elif obstacle and self._target.read(partial(_has_all, schemas)):  # the user has imported them
                problem = ""
        except AuthorizationError as error:
            self.problem = str(error)
            return []
        if problem:
            self.problem, self._has_misfits = f"{problem}; {IMPORT_ADVICE}", True
        self._is_needed = TOPIC not in topics
        return schemas if self._is_needed and not obstacle else []

    def require_readable(self) -> None:
        """Raise `ConfigError` if the last `check` found that the target's registry could not decode the copies."""
        if self._has_misfits:
            raise ConfigError(
                f"cannot copy the schemas of {', '.join(sorted(self.subjects))}, because {self.problem}. Or leave "
                "their topics out with --topics (topics=). If the copies will be read with the source's registry, "
                "pass --no-schemas (schemas=False)",
                option="schemas",
            )

    def _obstacle(self, schemas: list[RegisteredSchema], is_whole_topic: bool) -> str:
        """Return why the schemas must not be written to the target's topic, or an empty string."""
        conflict = self._target.read(partial(_conflict, schemas, not is_whole_topic))
        if is_whole_topic and conflict:
            raise ConfigError(
                f"cannot mirror {TOPIC}, because {conflict}; choose other topics or another target. To keep "
                f"the schemas, {IMPORT_ADVICE}",
                option="topics",
                value=TOPIC,
            )
        if conflict or is_whole_topic:
            return conflict
        return "a registry server manages the target's schemas" if self._is_managed() else ""

    def _ask_registry(self, schemas: list[RegisteredSchema], *, are_written: bool) -> str:
        """Return why the target's registry server cannot decode the copies, or an empty string."""
        registry, missing = self._copies.target.schemas, []
        for schema in {schema.id: schema for schema in schemas}.values():
            try:
                if registry.by_id(schema.id).schema != schema.schema and not _is_registered(registry, schema):
                    return f"the target's registry uses the ID {schema.id} for another schema"
            except SchemaNotFoundError:
                missing.append(str(schema.id))
            except SchemaRegistryError as error:
                return f"the target's registry cannot be checked: {error}"
        if not missing or (are_written and self._is_managed()):  # such a server reads the topic
            return ""
        return f"the target's registry lacks {plural(len(missing), 'ID')}, such as {missing[0]}"

    def _is_managed(self) -> bool:
        return self._copies.target.consumer_group(OTHER_REGISTRY).state not in ("Empty", "Dead")

    def predict(self, places: Collection[Place]) -> None:
        """Find the schemas that the next records of some partitions use, as copying them would."""
        for place in places:
            if not self._is_needed or self._source.read(
                lambda state: self.subjects.issuperset(state.subjects)
            ):
                return
            newest = self._copies.positions.newest(place)
            records = read_records(self._copies.source, place.tp, newest.source if newest else 0)
            if self.has_new_ids(islice(records, SAMPLE_RECORDS)):
                self.check({place.topic for place in places})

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
        schemas = self.check(topics)
        self.require_readable()
        if schemas:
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


def _has_all(schemas: list[RegisteredSchema], target: State) -> bool:
    return all(
        any(
            (other.context, other.schema) == (schema.context, schema.schema)
            for other in target.uses.get(schema.id, {}).values()
        )
        for schema in schemas
    )


def _is_registered(registry: SchemaRegistry, schema: RegisteredSchema) -> bool:
    """Return whether a registry, which may have reformatted a schema, has it under the same ID."""
    try:
        return (
            registry.lookup(schema.subject or "", schema.schema, schema.type, schema.references).id
            == schema.id
        )
    except SchemaNotFoundError:
        return False
