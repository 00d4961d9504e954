"""Find the subject that has the versions of a topic's keys."""

from functools import cached_property, partial

from streamlog import pitfalls
from streamlog.errors.schemas import SchemaNotFoundError, SchemaRegistryError, is_denied
from streamlog.schemas.registry import GRANT_ACCESS, Registry, if_available
lazy from streamlog.client.schema_registry import RegisteredSchema
lazy from streamlog.schemas.decoding import Writer


class KeySubjects:
    """The subjects of one topic's keys. Each is read once, so that all keys get the same latest version."""

    def __init__(self, registry: Registry, topic: str) -> None:
        self._registry, self._topic = registry, topic
        self._histories: dict[str, list[RegisteredSchema]] = {}

    @cached_property
    def _live(self) -> RegisteredSchema | None:
        return self._registry.latest(f"{self._topic}-key")

    def latest(self, writer: Writer) -> RegisteredSchema | None:
        """Return the latest version of `TOPIC-key`, or else of a subject that has the writer's schema.

        That is `TOPIC-key` after a soft deletion, or a subject of a record name strategy.
        """
        if self._live:
            return self._live
        for subject in (f"{self._topic}-key", *self._record_subjects(writer)):
            if subject not in self._histories:
                self._histories[subject] = if_available(partial(self._history, subject))
            if any(schema.id == writer.schema.id for schema in self._histories[subject]):
                return self._histories[subject][-1]
        return None

    def _record_subjects(self, writer: Writer) -> list[str]:
        if writer.codec.shape.kind != "record":
            return []
        subjects = if_available(partial(self._registry.subjects_of, writer.schema.id))
        return sorted(
            (subject for subject in subjects if not subject.endswith(("-key", "-value"))),
            key=lambda subject: (not subject.startswith(f"{self._topic}-"), len(subject), subject),
        )

    def _history(self, subject: str) -> list[RegisteredSchema]:
        """Return a subject's versions, including deleted ones. The latest that is not deleted comes last."""
        registry = self._registry
        found = [
            registry.get(subject, version, deleted=True)
            for version in registry.versions(subject, deleted=True)
        ]
        return [*found, live] if (live := registry.latest(subject)) else found


def readable_versions(registry: Registry, subject: str) -> list[int]:
    """Return all versions of a key subject. Warn and return none if the user may read schemas only by id."""
    try:
        return registry.versions(subject, deleted=True)
    except SchemaNotFoundError:
        return []
    except SchemaRegistryError as error:
        if not is_denied(error) or str(error.error_code).startswith("401"):  # a token may have expired
            raise
        message = f"equal keys of different versions are treated as different keys: {error}"
        pitfalls.warn(
            "description-unavailable", f"subject {subject!r}", message, count=0, remedy=GRANT_ACCESS
        )
        return []
