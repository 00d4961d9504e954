"""Give each trial a copy of the schema registry that its input was written with.

An id has the same meaning in the copy as in the original, so records are sent unchanged. Schemas that a trial
adds get ids far above those of the original, and cannot be mistaken for one that the copy lacks.
"""

from collections.abc import Sequence
from functools import cached_property, partial
from typing import Final

from msgspec.structs import replace

from streamlog.errors import AuthorizationError
from streamlog.errors.schemas import InvalidSchemaError
from streamlog.schemas.documents import DEFAULT_CONTEXT, context_of
from streamlog.schemas.embedded import EmbeddedRegistry
from streamlog.schemas.registry import Registry, if_available, registry_of
from streamlog.schemas.state import Change, counter_set, level_set, stored
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.schema_registry import RegisteredSchema, SchemaReference
lazy from streamlog.schemas.formats.parsed import Dependencies

RESERVED_IDS: Final = 1_000_000_000


class InputSchemas:
    """The registry of the first of some clusters that has schemas, or else of the last. It is read once."""

    def __init__(self, clusters: Sequence[Cluster]) -> None:
        self._clusters = clusters

    @cached_property
    def _snapshot(self) -> tuple[Registry, list[Change]]:
        for registry in map(registry_of, self._clusters):
            if subjects := _subjects(registry):
                break
        changes = if_available(partial(_level, registry, None)) if subjects else []
        for subject in subjects:
            changes += if_available(partial(_versions, registry, subject))
            changes += if_available(partial(_level, registry, subject))
        return registry, [counter_set(RESERVED_IDS), *changes]

    def copy_to(self, cluster: Cluster) -> None:
        """Fill the registry of a new cluster."""
        if self._clusters:
            original, changes = self._snapshot
            cluster._schemas = registry = _TrialRegistry(cluster, original)
            registry.log.change(lambda _: (None, changes))


class _TrialRegistry(EmbeddedRegistry):
    """A copy that uses the original for named contexts, and for schemas that are newer or were not listed."""

    def __init__(self, cluster: Cluster, original: Registry) -> None:
        super().__init__(cluster)
        self._original = original

    def in_context(self, context: str) -> Registry:
        return self if context == DEFAULT_CONTEXT else self._original.in_context(context)

    def for_subject(self, subject: str | None) -> Registry:
        return self._original.for_subject(subject) if context_of(subject, "") else self

    def find(self, ids: list[int | str]) -> list[RegisteredSchema | None]:
        copied = zip(ids, super().find(ids), strict=True)
        return [schema or self._original.find([id])[0] for id, schema in copied]

    def dependencies(self, references: tuple[SchemaReference, ...]) -> Dependencies:
        try:
            return super().dependencies(references)
        except InvalidSchemaError:
            return self._original.dependencies(references)


def _subjects(registry: Registry) -> list[str]:
    """Return the subjects in a registry's own context, as far as it lists them."""
    try:
        listed = if_available(partial(registry.subjects, deleted=True))
    except AuthorizationError:
        return []
    if isinstance(registry, EmbeddedRegistry):
        return listed
    own = (subject for subject in listed if registry.for_subject(subject) is registry)
    return [subject.removeprefix(f":{context_of(subject)}:") for subject in own]


def _versions(registry: Registry, subject: str) -> list[Change]:
    live = if_available(partial(registry.versions, subject))
    return [
        stored(
            replace(
                registry.get(subject, version, deleted=True), subject=subject, deleted=version not in live
            )
        )
        for version in registry.versions(subject, deleted=True)
    ]


def _level(registry: Registry, subject: str | None) -> list[Change]:
    return [level_set(subject, registry.compatibility(subject))]
