"""A client of a registry with Confluent's REST API, such as Confluent's own, Karapace, Apicurio or streamlog's.

Invariants:
 1. Every field of a schema comes from the registry. One that the registry lacks, such as the GUID, stays empty.
 2. An id is unique only within a context, so each context has its own `RemoteRegistry` and caches.
 3. A follower forwards writes to the leader, but serves reads from its own copy, which lags. Its "not found"
    is therefore not final for a schema that was just registered, or that a record or another schema names.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final
from urllib.parse import unquote

import msgspec
from msgspec.structs import replace

from streamlog.client.handles import OMITTED, selection
from streamlog.client.schema_registry import Compatibility, References, RegisteredSchema, SchemaReference
from streamlog.errors import UnsupportedOperationError
from streamlog.errors.schemas import SchemaNotFoundError, SchemaRegistryError
from streamlog.schemas.arguments import (
    LATEST,
    NUMBER_MAX,
    Candidate,
    candidate_of,
    checked_level,
    checked_subject,
    checked_version,
    dependencies_of,
)
from streamlog.schemas.connection import NO_ENDPOINT, Connection
from streamlog.schemas.documents import DEFAULT_CONTEXT, SchemaDocument, context_of
from streamlog.schemas.formats.parsed import Dependencies
from streamlog.schemas.formats.parsing import parse_new
from streamlog.schemas.registry import Registry
lazy from streamlog.runtime.http_server import HttpServer

LAG_ATTEMPTS: Final = 6
"""The attempts to read something that probably exists. The pauses between them add up to 1.55 seconds."""
RECHECK_MS: Final = 60_000
"""Binary data often looks like an id or GUID. This is the time for which a futile search is not repeated."""


class _Registration(msgspec.Struct):
    id: int
    version: int | None = None


class _ContextId(msgspec.Struct):
    id: int
    context: str = DEFAULT_CONTEXT


class _Use(msgspec.Struct):
    subject: str


class _Verdict(msgspec.Struct):
    is_compatible: bool
    messages: tuple[str, ...] | None = None
    warnings: tuple[str, ...] | None = None


class _Level(msgspec.Struct, rename="camel"):
    compatibility_level: str


class RemoteRegistry(Registry):
    """One context of a registry in another process. `SchemaRegistry` documents the methods."""

    def __init__(
        self,
        connection: Connection,
        context: str | None = None,
        contexts: dict[str, RemoteRegistry] | None = None,
    ) -> None:
        """Without a `context`, use that of the URL. `contexts` is shared by the objects of one connection."""
        super().__init__()
        self._connection, self._request = connection, connection.request
        in_url = re.search(r"/contexts/:?\.?([^/:]*):?$", unquote(connection.url))
        self._context = context or f".{in_url[1] if in_url else ''}"
        self._prefix = f":{context}:" if context else ""
        self._contexts = contexts or {self._context: self}
        self._by_id: dict[int | str, RegisteredSchema] = {}
        self._waits_from_ms = self._tries_guids_from_ms = connection.clock.monotonic_ms()

    def __repr__(self) -> str:
        return f"<SchemaRegistry at {self._connection.url}>"

    def close(self) -> None:
        """Close the connections."""
        self._connection.close()

    # -- contexts ----------------------------------------------------------------------------------------

    def in_context(self, context: str) -> RemoteRegistry:
        if context not in self._contexts:
            self._contexts.setdefault(context, RemoteRegistry(self._connection, context, self._contexts))
        return self._contexts[context]

    def _qualified(self, subject: str) -> str:
        """Return the name under which the registry knows a subject of this context."""
        return subject if checked_subject(subject).startswith(":.") else self._prefix + subject

    def _in_own_context(self, subject: str, schema: RegisteredSchema) -> RegisteredSchema:
        """Reject what Confluent's registry returns for a missing subject: its namesake in another context."""
        if schema.context == context_of(subject, self._context):
            return schema
        raise SchemaNotFoundError(
            f"subject {subject!r} was found only in the context {schema.context}, whose ids have other meanings; to "
            f"use that context, add /contexts/{schema.context} to schema_registry_url. Otherwise register the "
            "subject with cluster.schemas.register",
            error_code=40401,
            context=schema.context,
        )

    # -- ids ---------------------------------------------------------------------------------------------

    def find(self, ids: list[int | str]) -> list[RegisteredSchema | None]:
        found = {id: self._by_id.get(id) for id in ids}
        clock = self._connection.clock
        waits = clock.monotonic_ms() >= self._waits_from_ms
        for _ in self._connection.attempts(LAG_ATTEMPTS if waits else 1):
            found |= {
                id: self._fetched(id) for id, schema in found.items() if not schema and self._may_exist(id)
            }
            if all(schema or not self._may_exist(id) for id, schema in found.items()):
                break
        else:
            if waits:
                self._waits_from_ms = clock.monotonic_ms() + RECHECK_MS
        return [found[id] for id in ids]

    def _may_exist(self, id: int | str) -> bool:
        if isinstance(id, str):
            return self._connection.clock.monotonic_ms() >= self._tries_guids_from_ms
        return 0 < id <= NUMBER_MAX

    def _fetched(self, id: int | str) -> RegisteredSchema | None:
        try:
            if isinstance(id, str):
                schema = self._by_guid(id)
            else:
                query = {"subject": self._prefix}
                document = self._request("GET", "schemas", "ids", id, result=SchemaDocument, query=query)
                schema = document.registered(id, self._context)
        except SchemaRegistryError as error:
            if error.error_code not in NO_ENDPOINT:
                if not isinstance(error, SchemaNotFoundError):
                    raise
            elif isinstance(id, str):
                self._tries_guids_from_ms = self._connection.clock.monotonic_ms() + RECHECK_MS
            else:
                raise self._connection.unavailable(str(error), retriable=False) from None
            return None
        self._by_id[id] = schema
        return schema

    def _by_guid(self, guid: str) -> RegisteredSchema:
        if not re.fullmatch("[0-9A-Fa-f-]+", guid):  # the registry would report a missing endpoint
            raise SchemaNotFoundError(f"{guid!r:.80} is not a GUID")
        path = ("schemas", "guids", guid)
        document: SchemaDocument = self._request("GET", *path, result=SchemaDocument, is_optional=True)
        if document.id:
            return replace(
                document.registered(document.id, context_of(document.subject, self._context)), guid=guid
            )
        places = self._request("GET", *path, "ids", result=list[_ContextId])  # Confluent's registry
        if not places:
            raise SchemaNotFoundError(f"the schema {guid} has no id")
        place = min(places, key=lambda place: place.context != self._context)
        return replace(document.registered(place.id, place.context), guid=guid)

    # -- subjects ----------------------------------------------------------------------------------------

    def _schema(self, document: SchemaDocument, subject: str) -> RegisteredSchema:
        """Convert a complete description of a version, and cache it under its id and GUID."""
        if not document.id or not document.version:
            raise self._connection.unavailable("the response has no id or version", retriable=False)
        context = context_of(document.subject, context_of(subject, self._context))
        content, cache = document.registered(document.id, context), self.in_context(context)._by_id
        cache[content.id] = cache[content.guid or content.id] = content
        return document.registered(document.id, context, document.subject or subject, document.version)

    def _version(self, subject: str, version: int | str | None, deleted: bool = False) -> RegisteredSchema:
        path = ("subjects", self._qualified(subject), "versions", *_version_path(version))
        return self._schema(
            self._request("GET", *path, result=SchemaDocument, query={"deleted": deleted}), subject
        )

    def _despite_lag(
        self, read: Callable[[], RegisteredSchema], attempts_max: int | None
    ) -> RegisteredSchema:
        """Repeat a read until it finds its schema. Raise its last SchemaNotFoundError otherwise."""
        for _ in self._connection.attempts(attempts_max):
            try:
                return read()
            except SchemaNotFoundError as error:
                failure = error
        raise failure

    def references(self, schema: RegisteredSchema) -> tuple[SchemaReference, ...]:
        if schema.context == self._context:
            return schema.references
        # A reference without a context is in that of the schema that has it.
        return tuple(
            reference
            if reference.subject.startswith(":.")
            else reference._replace(subject=f":{schema.context}:{reference.subject}")
            for reference in schema.references
        )

    def dependencies(self, references: tuple[SchemaReference, ...]) -> Dependencies:
        def referenced(subject: str, version: int) -> RegisteredSchema:
            schema = self._despite_lag(partial(self._version, subject, version, True), LAG_ATTEMPTS)
            return replace(schema, references=self.references(schema))

        return dependencies_of(references, referenced)

    def register_copy(self, subject: str, schema: str, type: str, references: References) -> RegisteredSchema:
        candidate, path = (
            candidate_of(schema, type, references),
            ("subjects", self._qualified(subject), "versions"),
        )
        response = self._request("POST", *path, body=_body(candidate))
        registration = self._connection.converted(response, _Registration)
        if registration.version and response.get("schema"):
            with suppress(SchemaRegistryError):  # let this node catch up, for the reads that follow
                self._despite_lag(partial(self._version, subject, registration.version), LAG_ATTEMPTS)
            return self._schema(self._connection.converted(response, SchemaDocument), subject)
        try:  # most registries send only the id
            return self._despite_lag(partial(self._with_id, subject, candidate, registration.id), None)
        except SchemaNotFoundError as error:
            raise self._connection.unavailable(
                f"it has registered the id {registration.id} for {subject}, but does not return it yet: {error}"
            ) from None

    def _with_id(self, subject: str, candidate: Candidate, id: int) -> RegisteredSchema:
        """Find the version that a registration has returned the id of. A lookup may match another, or none."""

        def reads() -> Iterator[Callable[[], RegisteredSchema]]:
            yield partial(self._matching, subject, candidate)
            yield partial(self._version, subject, LATEST)
            for version in reversed(self.versions(subject)):
                yield partial(self._version, subject, version)

        for read in reads():
            with suppress(SchemaNotFoundError):
                if (schema := read()).id == id and schema.context == context_of(subject, self._context):
                    return schema
        raise SchemaNotFoundError("no version has that id")

    def lookup(
        self, subject: str, schema: str | Mapping[str, Any], type: str = "AVRO", references: References = ()
    ) -> RegisteredSchema:
        return self._in_own_context(subject, self._matching(subject, candidate_of(schema, type, references)))

    def _matching(self, subject: str, candidate: Candidate) -> RegisteredSchema:
        path = ("subjects", self._qualified(subject))
        document: SchemaDocument = self._request("POST", *path, result=SchemaDocument, body=_body(candidate))
        is_partial = (candidate.references and not document.references) or (
            candidate.type != "AVRO" and not document.schema_type
        )
        if is_partial and document.version:  # Karapace omits the references here
            return self._version(document.subject or subject, document.version)
        return self._schema(document, subject)

    def get(self, subject: str, version: int | str = "latest", *, deleted: bool = False) -> RegisteredSchema:
        return self._in_own_context(subject, self._version(subject, version, deleted))

    def subjects(self, *, deleted: bool = False) -> list[str]:
        return sorted(self._request("GET", "subjects", result=list[str], query={"deleted": deleted}))

    def subjects_of(self, id: int) -> list[str]:
        path = ("schemas", "ids", id, "versions")
        uses = self._request(
            "GET",
            *path,
            result=list[_Use],
            query={"subject": self._prefix, "deleted": True},
            is_optional=True,
        )
        return [use.subject for use in uses]

    def versions(self, subject: str, *, deleted: bool = False) -> list[int]:
        path = ("subjects", self._qualified(subject), "versions")
        return sorted(self._request("GET", *path, result=list[int], query={"deleted": deleted}))

    def delete(self, subject: str, version: int | str = OMITTED, *, permanent: bool = False) -> list[int]:
        # A second request would delete the next "latest", or report that there is nothing to delete.
        path = (
            "subjects",
            self._qualified(subject),
            *(() if selection("version", version) is None else ("versions", *_version_path(version))),
        )
        found = self._request(
            "DELETE", *path, result=list[int] | int, query={"permanent": permanent}, is_idempotent=False
        )
        return found if isinstance(found, list) else [found]

    # -- compatibility -----------------------------------------------------------------------------------

    def check_level(self, subject: str, candidate: Candidate, version: int | str | None) -> Compatibility:
        try:
            return self._verdict(subject, candidate, version)
        except SchemaRegistryError as error:
            if version is not None or error.error_code not in NO_ENDPOINT:
                raise
        # Karapace and Apicurio compare only with a given version.
        if self.latest(subject) is None:
            registry = self.for_subject(subject)
            parse_new(candidate.type, candidate.text, registry.dependencies(candidate.references))
            return Compatibility(True)
        verdict = self._verdict(subject, candidate, LATEST)
        if verdict and self.compatibility(subject).endswith("_TRANSITIVE"):
            earlier = (
                self._verdict(subject, candidate, earlier)
                for earlier in reversed(self.versions(subject)[:-1])
            )
            return next((other for other in earlier if not other), verdict)
        return verdict

    def _verdict(self, subject: str, candidate: Candidate, version: int | str | None) -> Compatibility:
        path = ("compatibility", "subjects", self._qualified(subject), "versions", *_version_path(version))
        found = self._request(
            "POST",
            *path,
            result=_Verdict,
            body=_body(candidate),
            query={"verbose": True},
            is_optional=version is None,
        )
        return Compatibility(found.is_compatible, found.messages or (), found.warnings or ())

    def compatibility(self, subject: str | None = None) -> str:
        try:
            found = self._request(
                "GET", *self._config_path(subject), result=_Level, query={"defaultToGlobal": True}
            )
        except SchemaNotFoundError:
            if subject is None:
                raise
            return self.compatibility()  # Karapace and Apicurio have no level for a subject without versions
        return str(found.compatibility_level)

    def set_compatibility(self, level: str | None, subject: str = OMITTED) -> None:
        path = self._config_path(selection("subject", subject))
        if level is not None:
            self._request("PUT", *path, body={"compatibility": checked_level(level)})
            return
        try:
            self._request("DELETE", *path, is_optional=True)
        except SchemaNotFoundError as error:  # with an error code of its own, it already has the default
            if error.error_code in NO_ENDPOINT:
                raise

    def _config_path(self, subject: str | None) -> tuple[str, ...]:
        return ("config",) if subject is None else ("config", self._qualified(subject))

    def listen(
        self,
        host: str = "127.0.0.1",
        port: int = 8081,
        *,
        users: Mapping[str, str] | None = None,
        insecure: bool = False,
    ) -> HttpServer:
        raise UnsupportedOperationError(
            f"this cluster uses the registry at {self._connection.url}; connect to that"
        )


def _body(candidate: Candidate) -> dict[str, Any]:
    references = [reference._asdict() for reference in candidate.references]
    return {"schema": candidate.text, "schemaType": candidate.type, "references": references}


def _version_path(version: int | str | None) -> tuple[int | str, ...]:
    if version is None:
        return ()
    number = checked_version(version)
    return ("latest" if number == LATEST else number,)
