"""HTTP requests to a registry with Confluent's REST API: authentication, retries and errors.

A request that gets no valid response is retried with backoff, unless it is not idempotent. Only a registry's
own "not found" counts as one, so an outage or a wrong address is never mistaken for a missing schema.
"""

from collections.abc import Iterator, Mapping
from os import getpid
from typing import Any, Final, NamedTuple
from urllib.parse import quote, urlencode

import msgspec

from streamlog.client.cancellation import check_cancelled
from streamlog.errors.schemas import (
    IncompatibleSchemaError,
    InvalidSchemaError,
    SchemaNotFoundError,
    SchemaRegistryError,
    SchemaRegistryUnavailableError,
)
from streamlog.runtime import WARNING, Logger, Runtime
from streamlog.runtime.http_server import require
from streamlog.schemas.arguments import NUMBER_MAX

REQUEST_SECONDS: Final = 15
NO_ENDPOINT: Final = (404, 405)
"""The error codes for a path and for a method that a registry does not have."""
_NOT_PERMITTED: Final = 42205
"""The error code for a write in read-only mode."""
_BACKOFF_MS: Final = 50
_BACKOFF_MS_MAX: Final = 1_000
_MEDIA_TYPE: Final = "application/vnd.schemaregistry.v1+json"
_PROBES: Final = (f"schemas/ids/{NUMBER_MAX}", "subjects")
"""Paths that every registry has."""
_ERRORS: Final[Mapping[int, type[SchemaRegistryError]]] = {
    409: IncompatibleSchemaError,
    40901: IncompatibleSchemaError,
    42201: InvalidSchemaError,
    **dict.fromkeys((404, 40401, 40402, 40403, 40404, 40406, 40408), SchemaNotFoundError),
}


class _Response(NamedTuple):
    """A status, and the body if it is JSON. The code and the message are those of an error."""

    status: int
    document: Any
    code: int | None
    message: str

    @property
    def lacks_endpoint(self) -> bool:
        """Whether it rejects the path or method in general. Each registry has its own body for that."""
        return self.status in (*NO_ENDPOINT, 501) and (self.code or 0) < 1_000


class Connection:
    """Sends requests to one registry and retries them."""

    def __init__(
        self, url: str, authorization: str | None, ca_location: str | None, timeout_ms: int, runtime: Runtime
    ) -> None:
        """`url` has no credentials. `authorization` is the value of the header of that name."""
        self._urllib3 = require("urllib3", "schema_registry_url", "schemas")
        self.url, self._timeout_ms, self._runtime = url.rstrip("/"), timeout_ms, runtime
        self.clock, self._ca_location = runtime.clock, ca_location
        self._headers = {"Accept": f"{_MEDIA_TYPE}, application/json", "Content-Type": _MEDIA_TYPE}
        if authorization is not None:
            self._headers["Authorization"] = authorization
        self._pools: dict[int, Any] = {}
        """The connections of each process, because a forked child must not use its parent's."""

    def close(self) -> None:
        """Close the idle connections."""
        if (pool := self._pools.pop(getpid(), None)) is not None:
            pool.clear()

    def attempts(self, count_max: int | None = None) -> Iterator[int]:
        """Yield the number of each attempt, with growing pauses between them, until the timeout expires."""
        number, backoff_ms, deadline_ms = 1, _BACKOFF_MS, self.clock.monotonic_ms() + self._timeout_ms
        yield number
        while number != count_max and (left_ms := deadline_ms - self.clock.monotonic_ms()) > 0:
            check_cancelled()
            self._runtime.waiter().wait(min(backoff_ms, left_ms))
            number, backoff_ms = number + 1, min(2 * backoff_ms, _BACKOFF_MS_MAX)
            yield number

    def request(
        self,
        method: str,
        *path: object,
        result: Any = Any,
        body: Any = None,
        query: Mapping[str, bool | str | None] | None = None,
        is_idempotent: bool = True,
        is_optional: bool = False,
    ) -> Any:
        """Return the JSON of a successful response. Raise SchemaRegistryError for any other outcome.

        Args:
            method: The HTTP method.
            path: The segments of the path.
            result: The type to convert the JSON to.
            body: The JSON to send.
            query: The query parameters. False and None are omitted.
            is_idempotent: Whether the request may be repeated after the registry has possibly received it.
            is_optional: Whether some registries lack the endpoint, which they may report in plain text.
        """
        given = {name: "true" if value is True else value for name, value in (query or {}).items() if value}
        target = "/".join(quote(str(part), safe="") for part in path) + (
            f"?{urlencode(given)}" if given else ""
        )
        data = None if body is None else msgspec.json.encode(body)
        for number in self.attempts():
            try:
                return self.converted(self._attempt(method, target, data, is_optional), result)
            except SchemaRegistryUnavailableError as error:
                if not error.retriable:
                    raise
                if not is_idempotent and not isinstance(
                    error.__cause__, self._urllib3.exceptions.ConnectTimeoutError
                ):
                    raise SchemaRegistryUnavailableError(
                        f"{error}; {method} /{target} was not repeated, because it may have taken effect",
                        retriable=False,
                    ) from error
                if number == 1 and self._timeout_ms:
                    Logger("streamlog.schemas").log(WARNING, "%s; retrying", error)
                failure = error
        raise failure

    def converted(self, document: Any, result: Any) -> Any:
        """Convert the JSON of a response to a type."""
        try:
            return msgspec.convert(document, result)
        except msgspec.ValidationError as error:
            raise self.unavailable(f"the response is invalid: {error}", retriable=False) from None

    def _attempt(self, method: str, target: str, body: bytes | None, is_optional: bool) -> Any:
        response = self._send(method, target, body)
        if response.lacks_endpoint and (is_optional or response.document is not None):
            if self._is_registry():
                # A proxy may have sent the first during an outage.
                response = self._send(method, target, body)
                if response.lacks_endpoint:
                    missing = 404 if response.status == 404 else 405
                    message = f"the schema registry at {self.url} does not support {method} /{target}"
                    raise _ERRORS.get(missing, SchemaRegistryError)(message, error_code=missing)
            elif response.document is not None:
                raise self.unavailable(f"{response.message}; check the URL's path", retriable=False)
        status, document, code, message = response
        if status == 200 and document is not None:
            return document
        if status in (401, 403):
            hint = "the user name and password in" if status == 401 else "the permissions of the user in"
            raise self.unavailable(
                f"HTTP status {status} for {method} /{target}: {message}; check {hint} schema_registry_url, "
                "or bearer_auth_token",
                retriable=False,
                error_code=code or status,
                is_denied=True,
            )
        if status >= 500 or status in (408, 429):
            raise self.unavailable(f"HTTP status {status}: {message}")
        if code is None:
            raise self.unavailable(
                f"the response, with HTTP status {status}, is not that of a schema registry"
            )
        code = code or status  # Apicurio sends 0
        if code == _NOT_PERMITTED:
            raise SchemaRegistryError(message, error_code=code, is_denied=True)
        facts = {"messages": (message,)} if status == 409 else {}
        raise _ERRORS.get(code, SchemaRegistryError)(message, error_code=code, **facts)

    def _is_registry(self) -> bool:
        """Return whether a registry responds at the URL now."""
        responses = (self._send("GET", path, None) for path in _PROBES)
        return any(
            response.code == 40403 or (response.status == 200 and response.document is not None)
            for response in responses
        )

    def _send(self, method: str, target: str, body: bytes | None) -> _Response:
        if (pool := self._pools.get(getpid())) is None:
            pool = self._pools[getpid()] = self._urllib3.PoolManager(maxsize=8, ca_certs=self._ca_location)
        try:
            response = pool.request(
                method,
                f"{self.url}/{target}",
                body=body,
                headers=self._headers,
                retries=False,
                timeout=REQUEST_SECONDS,
            )
        except self._urllib3.exceptions.HTTPError as error:
            reason = str(error.__cause__ or error)
            if "CERTIFICATE_VERIFY_FAILED" in reason:
                hint = "for a private CA, set schema_registry_ssl_ca_location"
                raise self.unavailable(f"{reason}; {hint}", retriable=False) from error
            raise self.unavailable(reason) from error
        try:
            document = msgspec.json.decode(response.data)
        except msgspec.MsgspecError, UnicodeError, RecursionError:
            document = None
        fields = document if isinstance(document, dict) else {}
        code, message = fields.get("error_code"), str(fields.get("message") or response.reason)
        return _Response(response.status, document, code if isinstance(code, int) else None, message)

    def unavailable(self, reason: str, **facts: object) -> SchemaRegistryUnavailableError:
        """Create the error for a request that got no usable response."""
        return SchemaRegistryUnavailableError(
            f"the schema registry at {self.url} is unavailable: {reason}", **facts
        )
