"""The resources of Confluent's REST API, on top of the embedded registry. `server` handles HTTP.

A path that is not listed here gets the status 404. Current clients rely on that: they first request
`/associations/...`, and then fall back to the subject that is named after the topic.

Not implemented: contexts, exporters, metadata, tags, rules and encryption.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from inspect import signature
from typing import Any, Final, NamedTuple

from streamlog.client.handles import OMITTED
from streamlog.client.schema_registry import RegisteredSchema
from streamlog.errors.schemas import InvalidSchemaError, SchemaNotFoundError, SchemaRegistryError
from streamlog.schemas import rules
from streamlog.schemas.arguments import (
    NUMBER_MAX,
    Candidate,
    candidate_of,
    checked_level,
    checked_subject,
    checked_version,
)
from streamlog.schemas.formats.parsing import TYPES
from streamlog.schemas.state import State, document_of
lazy from streamlog.schemas.embedded import EmbeddedRegistry

_UNSUPPORTED: Final = (
    *("metadata", "ruleSet", "schemaTagsToAdd", "schemaTagsToRemove", "alias", "compatibilityGroup"),
    *("defaultMetadata", "overrideMetadata", "defaultRuleSet", "overrideRuleSet"),
)


class Text(NamedTuple):
    """A response that is sent as it is, rather than as JSON."""

    content: str


class Request:
    """One request, with a method for each resource."""

    def __init__(self, registry: EmbeddedRegistry, query: Mapping[str, str], body: Mapping[str, Any]) -> None:
        self._registry, self._read, self._query, self._body = registry, registry.log.read, query, body
        self._deleted = self._flag("deleted") or self._flag("deletedOnly")
        for name in _UNSUPPORTED:
            given = body.get(name)
            if any(given.values()) if isinstance(given, dict) else given:
                raise InvalidSchemaError(f"{name} is not supported by this registry")

    def _flag(self, name: str) -> bool:
        return self._query.get(name, "").lower() == "true"

    def _page(self, items: list[Any]) -> list[Any]:
        try:
            offset, limit = max(0, int(self._query.get("offset", 0))), int(self._query.get("limit", -1))
        except ValueError:
            raise SchemaRegistryError("offset and limit must be integers", error_code=400) from None
        return items[offset : None if limit < 0 else offset + limit]

    def _has_prefix(self, subject: str) -> bool:
        return subject.startswith(
            self._query.get("subjectPrefix", "").removeprefix(":*:").removeprefix(":.:")
        )

    def _candidate(self) -> Candidate:
        body = self._body
        return candidate_of(
            body.get("schema"), body.get("schemaType") or "AVRO", body.get("references") or ()
        )

    def _number(self, name: str) -> int | None:
        """Return the id or version in the body. Clients send 0 or -1 for none."""
        given = self._body.get(name)
        if given is not None and (type(given) is not int or given > NUMBER_MAX):
            raise InvalidSchemaError(f"invalid {name} {given!r:.80}: expected an integer up to {NUMBER_MAX}")
        return given if given is not None and given > 0 else None

    def _shown(self, schema: RegisteredSchema) -> dict[str, Any]:
        document = document_of(schema) | ({"deleted": True} if schema.deleted else {})
        # Confluent's Python client caches the response to its descriptor, and cannot parse text.
        was_serialized = schema.type == "PROTOBUF" and not set(" ;{").intersection(
            self._body.get("schema", " ")
        )
        if was_serialized or (schema.type == "PROTOBUF" and self._query.get("format") == "serialized"):
            parsed: Any = self._registry.decoder.parsed(schema)
            document["schema"] = parsed.serialized
        return document

    # -- subjects ----------------------------------------------------------------------------------------

    def subjects(self) -> list[str]:
        names = self._registry.subjects(deleted=self._deleted)
        hidden = set(self._registry.subjects() if self._flag("deletedOnly") else ())
        return self._page([name for name in names if self._has_prefix(name) and name not in hidden])

    def lookup(self, subject: str) -> dict[str, Any]:
        candidate = self._candidate()
        return self._shown(self._read(lambda state: rules.lookup(state, subject, candidate, self._deleted)))

    def delete_subject(self, subject: str) -> list[int]:
        return self._registry.delete(subject, permanent=self._flag("permanent"))

    def versions(self, subject: str) -> list[int]:
        found = self._read(lambda state: rules.existing(state, subject, self._deleted))
        return self._page(
            [schema.version for schema in found if schema.deleted or not self._flag("deletedOnly")]
        )

    def register(self, subject: str) -> dict[str, Any]:
        chosen = self._number("id"), self._number("version")
        return self._shown(self._registry.add(checked_subject(subject), self._candidate(), *chosen))

    def version(self, subject: str, version: str) -> dict[str, Any]:
        return self._shown(self._registry.get(subject, version, deleted=self._deleted))

    def version_text(self, subject: str, version: str) -> Text:
        return Text(self.version(subject, version)["schema"])

    def referenced_by(self, subject: str, version: str) -> list[int]:
        number = checked_version(version)
        found = self._read(
            lambda state: rules.referrers(state, [rules.version_of(state, subject, number, True)])
        )
        return self._page(sorted({schema.id for schema in found}))

    def delete_version(self, subject: str, version: str) -> int:
        return self._registry.delete(subject, version, permanent=self._flag("permanent"))[0]

    def check(self, subject: str, version: str | None = None) -> dict[str, Any]:
        try:
            verdict = self._registry.check_level(subject, self._candidate(), version)
        except SchemaNotFoundError as error:
            raise SchemaNotFoundError(str(error), error_code=40402) from None
        warnings = {"warnings": verdict.warnings} if verdict.warnings else {}
        details = {"messages": verdict.messages, **warnings} if self._flag("verbose") else {}
        return {"is_compatible": verdict.is_compatible, **details}

    # -- schemas -----------------------------------------------------------------------------------------

    def schemas(self) -> list[dict[str, Any]]:
        start = -1 if self._flag("latestOnly") else 0

        def listed(state: State) -> list[RegisteredSchema]:
            names = filter(self._has_prefix, sorted(state.subjects))
            return [schema for name in names for schema in rules.history(state, name, self._deleted)[start:]]

        return list(map(self._shown, self._page(self._read(listed))))

    def _by_id(self, id: str) -> RegisteredSchema:
        return self._registry.by_id(int(id) if id.isdecimal() and len(id) < 12 else id)

    def schema(self, id: str) -> dict[str, Any]:
        document = self._shown(self._by_id(id))
        return (
            document | {"maxId": self._read(lambda state: state.id_max)}
            if self._flag("fetchMaxId")
            else document
        )

    def schema_text(self, id: str) -> Text:
        return Text(self.schema(id)["schema"])

    def _uses(self, id: str) -> list[tuple[str, int]]:
        number = self._by_id(id).id
        uses = self._read(lambda state: list(state.uses.get(number, {}).items()))
        return sorted(place for place, schema in uses if self._deleted or not schema.deleted)

    def schema_subjects(self, id: str) -> list[str]:
        return self._page(list(dict.fromkeys(subject for subject, _ in self._uses(id))))

    def schema_versions(self, id: str) -> list[dict[str, Any]]:
        return self._page([{"subject": subject, "version": version} for subject, version in self._uses(id)])

    # -- settings ----------------------------------------------------------------------------------------

    def level(self, subject: str | None = None) -> dict[str, Any]:
        level = self._read(lambda state: state.levels.get(subject))
        if level is None and subject is not None and not self._flag("defaultToGlobal"):
            raise _not_set(subject, "compatibility level", 40408)
        return {"compatibilityLevel": level or self._registry.compatibility()}

    def set_level(self, subject: str | None = None) -> dict[str, Any]:
        level = checked_level(self._body.get("compatibility", self._body.get("compatibilityLevel")))
        self._registry.set_compatibility(level, OMITTED if subject is None else subject)
        return {"compatibility": level}

    def delete_level(self, subject: str | None = None) -> dict[str, Any]:
        before = self._registry.log.change(lambda state: rules.set_level(state, subject, None))
        if before is None and subject is not None:
            raise _not_set(subject, "compatibility level", 40401)
        return {"compatibilityLevel": before or self._registry.compatibility()}

    def mode(self, subject: str | None = None) -> dict[str, Any]:
        if (
            subject is not None
            and not self._flag("defaultToGlobal")
            and not self._read(lambda state: subject in state.modes)
        ):
            raise _not_set(subject, "mode", 40409)
        return {"mode": self._read(lambda state: rules.mode_of(state, subject))}

    def set_mode(self, subject: str | None = None) -> dict[str, Any]:
        mode, name = str(self._body.get("mode")).upper(), subject and checked_subject(subject)
        self._registry.log.change(lambda state: rules.set_mode(state, name, mode, self._flag("force")))
        return {"mode": mode}

    def delete_mode(self, subject: str | None = None) -> dict[str, Any]:
        before = self._registry.log.change(lambda state: rules.set_mode(state, subject, None, False))
        if before is None and subject is not None:
            raise _not_set(subject, "mode", 40401)
        return {"mode": before or "READWRITE"}


def _not_set(subject: str, what: str, code: int) -> SchemaNotFoundError:
    return SchemaNotFoundError(f"subject {subject!r} has no {what} of its own", error_code=code)


_CONFLUENT_MESSAGES: Final = {
    40401: ("Subject '{subject}' not found.",),
    40402: ("Version {version} not found.",),
    40403: ("Schema {id} not found", "Schema not found"),
    40404: ("Subject '{subject}' was soft deleted.Set permanent=true to delete permanently",),
    40405: ("Subject '{subject}' was not deleted first before being permanently deleted",),
    40406: (
        "Subject '{subject}' Version {version} was soft deleted.Set permanent=true to delete permanently",
    ),
    40407: ("Subject '{subject}' Version {version} was not deleted first before being permanently deleted",),
    40408: ("Subject '{subject}' does not have subject-level compatibility configured",),
    40409: ("Subject '{subject}' does not have subject-level mode configured",),
    40901: ('Schema being registered is incompatible with an earlier schema for subject "{subject}"',),
    42201: ("Invalid schema",),
    42202: ("The specified version '{version}' is not a valid version id.",),
    42203: ("Invalid compatibility level.",),
    42206: ("One or more references exist to the schema",),
}
"""The wording of Confluent's registry, on which test suites assert. The first that the path can fill applies."""


def confluent_message(error: SchemaRegistryError, handler: Callable[..., Any], arguments: list[str]) -> str:
    """Return the message for a handler's error: Confluent's wording, followed by the explanation."""
    path = dict(zip(list(signature(handler).parameters)[1:], arguments, strict=False))
    for template in _CONFLUENT_MESSAGES.get(error.error_code, ()):
        with suppress(KeyError):
            return f"{template.format_map(path)} ({error})"
    return str(error)


type Handlers = Mapping[str, Callable[..., Any]]
_LEVEL: Final[Handlers] = {"GET": Request.level, "PUT": Request.set_level, "DELETE": Request.delete_level}
_MODE: Final[Handlers] = {"GET": Request.mode, "PUT": Request.set_mode, "DELETE": Request.delete_mode}
_ROUTES: Final[Mapping[str, Handlers]] = {
    "": {"GET": lambda request: {}},
    "contexts": {"GET": lambda request: ["."]},
    "subjects": {"GET": Request.subjects},
    "subjects/*": {"POST": Request.lookup, "DELETE": Request.delete_subject},
    "subjects/*/versions": {"GET": Request.versions, "POST": Request.register},
    "subjects/*/versions/*": {"GET": Request.version, "DELETE": Request.delete_version},
    "subjects/*/versions/*/schema": {"GET": Request.version_text},
    "subjects/*/versions/*/referencedby": {"GET": Request.referenced_by},
    "schemas": {"GET": Request.schemas},
    "schemas/types": {"GET": lambda request: TYPES},
    "schemas/ids/*": {"GET": Request.schema},
    "schemas/ids/*/schema": {"GET": Request.schema_text},
    "schemas/ids/*/subjects": {"GET": Request.schema_subjects},
    "schemas/ids/*/versions": {"GET": Request.schema_versions},
    "schemas/guids/*": {"GET": Request.schema},
    "compatibility/subjects/*/versions": {"POST": Request.check},
    "compatibility/subjects/*/versions/*": {"POST": Request.check},
    **dict.fromkeys(("config", "config/*"), _LEVEL),
    **dict.fromkeys(("mode", "mode/*"), _MODE),
}


def route(segments: list[str]) -> tuple[Handlers, list[str]] | None:
    """Return the handlers of a path by HTTP method, and their arguments after the request, or None."""
    for pattern, handlers in _ROUTES.items():
        parts = pattern.split("/") if pattern else []
        if len(parts) == len(segments) and all(
            part in ("*", segment) for part, segment in zip(parts, segments, strict=True)
        ):
            return handlers, [
                segment.removeprefix(":.:")
                for part, segment in zip(parts, segments, strict=True)
                if part == "*"
            ]
    return None
