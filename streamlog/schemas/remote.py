"""A client of a registry with Confluent's REST API, such as Confluent's own, Karapace or streamlog's.

A request that gets no valid response is retried with backoff. Only the registry's own "not found" makes an id
unknown, so an outage or a wrong address is never mistaken for bad data.
"""

from __future__ import annotations

from collections.abc import Mapping
from os import getpid
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote, urlencode

import msgspec
from msgspec.structs import replace

from streamlog.client.cancellation import check_cancelled
from streamlog.client.schema_registry import Compatibility, References, RegisteredSchema
from streamlog.errors import UnsupportedOperationError
from streamlog.errors.schemas import (
    IncompatibleSchemaError,
    InvalidSchemaError,
    SchemaNotFoundError,
    SchemaRegistryError,
    SchemaRegistryUnavailableError,
)
from streamlog.runtime import WARNING, Logger, Runtime
from streamlog.runtime.http_server import require
from streamlog.schemas.arguments import (
    LATEST,
    NUMBER_MAX,
    Candidate,
    candidate_of,
    checked_level,
    checked_subject,
    checked_version,
    references_of,
)
from streamlog.schemas.registry import Registry
from streamlog.schemas.state import guid_of

if TYPE_CHECKING:
    from streamlog.runtime.http_server import HttpServer

REQUEST_SECONDS: Final = 15
_BACKOFF_MS: Final = 50
_BACKOFF_MS_MAX: Final = 1_000
_MEDIA_TYPE: Final = "application/vnd.schemaregistry.v1+json"
_ERRORS: Final[Mapping[int, type[SchemaRegistryError]]] = {
    409: IncompatibleSchemaError,
    40901: IncompatibleSchemaError,
    42201: InvalidSchemaError,
    **dict.fromkeys((404, 40401, 40402, 40403, 40404, 40406, 40408), SchemaNotFoundError),
}


class Connection:
    """Sends requests to one registry and retries them."""

    def __init__(self, url: str, credentials: str | None, timeout_ms: int, runtime: Runtime) -> None:
        """`url` has no credentials. They are given as `user:password`."""
        self._urllib3 = require("urllib3", "schema_registry_url", "schemas")
        self.url, self._timeout_ms, self._runtime = url.rstrip("/"), timeout_ms, runtime
        self._headers = {"Accept": f"{_MEDIA_TYPE}, application/json", "Content-Type": _MEDIA_TYPE}
        if credentials is not None:
            self._headers |= self._urllib3.make_headers(basic_auth=credentials)
        self._pools: dict[int, Any] = {}
        """The connections of each process, because a forked child must not use its parent's."""

    def close(self) -> None:
        """Close the idle connections."""
        if (pool := self._pools.pop(getpid(), None)) is not None:
            pool.clear()

    def request(self, method: str, *path: object, body: Any = None, **flags: bool) -> Any:
        """Return the JSON of a successful response. Raise SchemaRegistryError for any other outcome."""
        query = urlencode({name: "true" for name, is_set in flags.items() if is_set})
        url = "/".join([self.url, *(quote(str(part), safe="") for part in path)]) + (query and f"?{query}")
        clock, backoff_ms = self._runtime.clock, _BACKOFF_MS
        deadline_ms = clock.monotonic_ms() + self._timeout_ms
        while True:
            try:
                return self._attempt(method, url, None if body is None else msgspec.json.encode(body))
            except SchemaRegistryUnavailableError as error:
                if not error.retriable or (left_ms := deadline_ms - clock.monotonic_ms()) <= 0:
                    raise
                if backoff_ms == _BACKOFF_MS:
                    Logger("streamlog.schemas").log(WARNING, "%s; retrying", error)
            check_cancelled()
            self._runtime.waiter().wait(min(backoff_ms, left_ms))
            backoff_ms = min(2 * backoff_ms, _BACKOFF_MS_MAX)

    def _attempt(self, method: str, url: str, body: bytes | None) -> Any:
        if (pool := self._pools.get(getpid())) is None:
            pool = self._pools[getpid()] = self._urllib3.PoolManager(maxsize=8)
        try:
            response = pool.request(
                method, url, body=body, headers=self._headers, retries=False, timeout=REQUEST_SECONDS
            )
        except self._urllib3.exceptions.HTTPError as error:
            raise self.unavailable(str(error.__cause__ or error)) from error
        status = response.status
        try:
            document = msgspec.json.decode(response.data)
        except (msgspec.MsgspecError, UnicodeError):
            document = None
        if status == 200 and document is not None:
            return document
        code, message = (
            document.get(key) if isinstance(document, dict) else None for key in ("error_code", "message")
        )
        if status in (401, 403):
            hint = "check the user name and password in schema_registry_url"
            raise self.unavailable(
                f"HTTP status {status}; {hint}", retriable=False, error_code=code or status
            )
        if status >= 500 or status in (408, 429):
            raise self.unavailable(f"HTTP status {status}: {message or response.reason}")
        if not isinstance(code, int):
            raise self.unavailable(
                f"the response, with HTTP status {status}, is not that of a schema registry"
            )
        facts = {"messages": (str(message),)} if status == 409 else {}
        raise _ERRORS.get(code, SchemaRegistryError)(str(message), error_code=code, **facts)

    def unavailable(self, reason: str, **facts: object) -> SchemaRegistryUnavailableError:
        """Create the error for a request that got no usable response."""
        return SchemaRegistryUnavailableError(
            f"the schema registry at {self.url} is unavailable: {reason}", **facts
        )


class RemoteRegistry(Registry):
    """A registry in another process. `SchemaRegistry` documents the methods."""

    def __init__(self, connection: Connection) -> None:
        super().__init__()
        self._connection, self._request = connection, connection.request
        self._by_id: dict[int | str, RegisteredSchema] = {}

    def __repr__(self) -> str:
        return f"<SchemaRegistry at {self._connection.url}>"

    def close(self) -> None:
        """Close the connections."""
        self._connection.close()

    def _schema(self, document: Any, **known: Any) -> RegisteredSchema:
        """Convert a response to a schema, and cache it. Older registries send no GUID."""
        try:
            fields = {**known, **{name: value for name, value in document.items() if value is not None}}
            text, references = fields["schema"], references_of(fields.get("references", ()))
            guid = fields.get("guid") or guid_of(text, references)
            content = RegisteredSchema(
                int(fields["id"]), guid, fields.get("schemaType", "AVRO"), text, references
            )
        except (AttributeError, KeyError, TypeError, ValueError):
            raise self._connection.unavailable("the response is not a schema", retriable=False) from None
        self._by_id[content.id] = self._by_id[guid] = content
        return replace(
            content,
            subject=fields.get("subject"),
            version=fields.get("version"),
            deleted=fields.get("deleted", False),
        )

    def find(self, ids: list[int | str]) -> list[RegisteredSchema | None]:
        return [self._by_id.get(id) or self._fetched(id) for id in ids]

    def _fetched(self, id: int | str) -> RegisteredSchema | None:
        try:
            if isinstance(id, str):
                document = self._request("GET", "schemas", "guids", id)
                if isinstance(document, dict) and not document.get(
                    "id"
                ):  # Confluent's has a resource for that
                    document["id"] = self._request("GET", "schemas", "guids", id, "ids")[0]["id"]
                return self._by_id[self._schema(document, guid=id).id]
            if not 0 < id <= NUMBER_MAX:
                return None
            return self._by_id[self._schema(self._request("GET", "schemas", "ids", id), id=id).id]
        except SchemaNotFoundError as error:
            if error.error_code == 404 and not isinstance(id, str):
                raise self._connection.unavailable(
                    f"{error}; check the URL's path", retriable=False
                ) from None
            return None

    def register(
        self, subject: str, schema: str | Mapping[str, Any], type: str = "AVRO", references: References = ()
    ) -> RegisteredSchema:
        body = _body(candidate_of(schema, type, references))
        document = self._request("POST", "subjects", checked_subject(subject), "versions", body=body)
        if not isinstance(document, dict) or not (document.get("schema") and document.get("version")):
            document = self._request(
                "POST", "subjects", subject, body=body
            )  # older registries send only the id
        return self._schema(document, subject=subject)

    def lookup(
        self, subject: str, schema: str | Mapping[str, Any], type: str = "AVRO", references: References = ()
    ) -> RegisteredSchema:
        body = _body(candidate_of(schema, type, references))
        return self._schema(self._request("POST", "subjects", checked_subject(subject), body=body))

    def check(
        self,
        subject: str,
        schema: str | Mapping[str, Any],
        type: str = "AVRO",
        references: References = (),
        *,
        version: int | str | None = None,
    ) -> Compatibility:
        path = ("subjects", checked_subject(subject), "versions", *_version_path(version))
        body = _body(candidate_of(schema, type, references))
        found = self._request("POST", "compatibility", *path, body=body, verbose=True)
        return Compatibility(
            found["is_compatible"], tuple(found.get("messages") or ()), tuple(found.get("warnings") or ())
        )

    def get(self, subject: str, version: int | str = "latest", *, deleted: bool = False) -> RegisteredSchema:
        path = ("subjects", checked_subject(subject), "versions", *_version_path(version))
        return self._schema(self._request("GET", *path, deleted=deleted))

    def subjects(self, *, deleted: bool = False) -> list[str]:
        return sorted(self._request("GET", "subjects", deleted=deleted))

    def versions(self, subject: str, *, deleted: bool = False) -> list[int]:
        return sorted(self._request("GET", "subjects", checked_subject(subject), "versions", deleted=deleted))

    def compatibility(self, subject: str | None = None) -> str:
        return str(self._request("GET", *_config_path(subject), defaultToGlobal=True)["compatibilityLevel"])

    def set_compatibility(self, level: str | None, subject: str | None = None) -> None:
        if level is not None:
            self._request("PUT", *_config_path(subject), body={"compatibility": checked_level(level)})
            return
        try:
            self._request("DELETE", *_config_path(subject))
        except SchemaNotFoundError:
            pass  # it already has the default

    def delete(self, subject: str, version: int | str | None = None, *, permanent: bool = False) -> list[int]:
        path = () if version is None else ("versions", *_version_path(version))
        found = self._request("DELETE", "subjects", checked_subject(subject), *path, permanent=permanent)
        return found if isinstance(found, list) else [found]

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


def _config_path(subject: str | None) -> tuple[str, ...]:
    return ("config",) if subject is None else ("config", checked_subject(subject))
