"""Serve the REST API over HTTP: authentication, routing, JSON and error responses.

A subject may contain slashes, as in `shop/money.proto`, so the path is split before it is percent-decoded.
"""

from base64 import b64decode
from collections.abc import Callable, Mapping
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import parse_qsl, unquote, urlsplit

import msgspec

from streamlog.client.cluster.listening import admits_unknown_users
from streamlog.client.services.internals import admin_of, backend_of, before_closing, runtime_of
from streamlog.cluster.remote_clients.local_users import LocalUsers
from streamlog.errors import ListenerError, ReadOnlyError, StreamlogError, UnsupportedOperationError
from streamlog.errors.schemas import SchemaRegistryError
from streamlog.runtime import ERROR, Logger
from streamlog.runtime.http_server import HttpServer, foreign_request_problem, is_loopback
from streamlog.schemas.formats.parsed import SCHEMA_BYTES_MAX
from streamlog.schemas.rest import Request, Text, confluent_message, route
lazy from streamlog.schemas.embedded import EmbeddedRegistry
lazy from streamlog.wire.security.users import Users

MEDIA_TYPE: Final = "application/vnd.schemaregistry.v1+json"
_BODY_BYTES_MAX: Final = 8 * SCHEMA_BYTES_MAX
"""JSON can escape a byte of a schema as six."""
_HTTP_BYTES_MAX: Final = 4 * _BODY_BYTES_MAX
"""Waitress rejects a larger request itself, without a JSON response."""


def serve(
    registry: EmbeddedRegistry, host: str, port: int, users: Mapping[str, str] | None, insecure: bool
) -> HttpServer:
    """Implement `SchemaRegistry.listen`."""
    if not insecure and not is_loopback(host):
        raise ListenerError(
            f"other machines could reach the schema registry at {host!r}, and it has no TLS; listen on "
            "127.0.0.1 behind a proxy, or pass insecure=True (--insecure)"
        )
    accepts = None
    if users is not None:
        accepts = Users(
            users, runtime_of(registry.cluster).random, lambda: admin_of(registry.cluster).scram_credentials()
        ).accepts
    is_unchecked = insecure or users is not None or admits_unknown_users(registry.cluster, host)
    admits = None if is_unchecked else _check_of_local_users(registry, host)
    registry.subjects()  # fail now if the cluster is closed
    server = HttpServer(
        Application(registry, accepts, is_loopback(host), admits),
        host,
        port,
        feature="the schema registry's server",
        extra="schemas",
        body_bytes_max=_HTTP_BYTES_MAX,
    )
    server.on_close = before_closing(registry.cluster, server.close)
    return server


def _check_of_local_users(registry: EmbeddedRegistry, host: str) -> Callable[[Mapping[str, Any]], bool]:
    users = LocalUsers(backend_of(registry.cluster).directory.location, "the schema registry")
    own_host = "127.0.0.1" if host.lower() == "localhost" else host
    return lambda environ: users.admits(
        (own_host, int(environ["SERVER_PORT"])), (environ["REMOTE_ADDR"], int(environ["REMOTE_PORT"]))
    )


class Application:
    """The WSGI application. `accepts` checks a user's password, and `admits` a request's connection."""

    def __init__(
        self,
        registry: EmbeddedRegistry,
        accepts: Callable[[str, str], bool] | None,
        is_on_loopback: bool = True,
        admits: Callable[[Mapping[str, Any]], bool] | None = None,
    ) -> None:
        self._admits = admits
        self._registry, self._accepts, self._is_on_loopback = registry, accepts, is_on_loopback

    def __call__(self, environ: dict[str, Any], start_response: Callable[..., Any]) -> list[bytes]:
        status = HTTPStatus.OK
        try:
            result = self._result(environ)
        except Exception as error:
            code = _code_of(error)
            status, result = HTTPStatus(int(str(code)[:3])), {"error_code": code, "message": str(error)}
            if not isinstance(error, StreamlogError):
                Logger("streamlog.schemas").log(
                    ERROR, "a request to the schema registry failed", exc_info=error
                )
        body = result.content.encode() if isinstance(result, Text) else msgspec.json.encode(result)
        headers = [
            ("Content-Type", MEDIA_TYPE),
            ("Content-Length", str(len(body))),
            ("X-Content-Type-Options", "nosniff"),
        ]
        if status == HTTPStatus.UNAUTHORIZED:
            headers.append(("WWW-Authenticate", 'Basic realm="schema registry"'))
        start_response(f"{status.value} {status.phrase}", headers)
        return [body]

    def _result(self, environ: dict[str, Any]) -> Any:
        if self._admits is not None and not self._admits(environ):
            raise SchemaRegistryError(
                "this schema registry serves only the users of its directory", error_code=403
            )
        if self._is_on_loopback and (problem := foreign_request_problem(environ)):
            raise SchemaRegistryError(f"this schema registry {problem}", error_code=400)
        if self._accepts is not None and not self._accepts(
            *_credentials(environ.get("HTTP_AUTHORIZATION", ""))
        ):
            raise SchemaRegistryError("a valid user name and password are required", error_code=401)
        target = environ["REQUEST_URI"].encode("latin-1").decode(errors="replace")
        path = target.partition("?")[0] if target.startswith("/") else urlsplit(target).path
        method, found = environ["REQUEST_METHOD"], route([unquote(part) for part in path.split("/") if part])
        if found is None:
            raise SchemaRegistryError(f"there is no resource {path:.200}", error_code=404)
        handlers, arguments = found
        if method not in handlers:
            raise SchemaRegistryError(f"{path:.200} allows only {', '.join(handlers)}", error_code=405)
        body = _body(environ) if method in ("POST", "PUT") else {}
        request = Request(self._registry, dict(parse_qsl(environ["QUERY_STRING"])), body)
        try:
            return handlers[method](request, *arguments)
        except SchemaRegistryError as error:
            message = confluent_message(error, handlers[method], arguments)
            raise SchemaRegistryError(message, error_code=error.error_code) from error


def _credentials(header: str) -> tuple[str, str]:
    scheme, _, encoded = header.partition(" ")
    try:
        text = b64decode(encoded).decode()
    except UnicodeDecodeError as error:  # RFC 7617 leaves the encoding open, and many clients use Latin-1
        text = error.object.decode("latin-1")
    except ValueError:
        return "", ""
    name, _, password = text.partition(":")
    return (name, password) if scheme.lower() == "basic" else ("", "")


def _body(environ: dict[str, Any]) -> dict[str, Any]:
    # A web page can send other media types to this port without the browser asking for permission.
    media_type = environ.get("CONTENT_TYPE", "").partition(";")[0].strip().lower()
    if not media_type.endswith(("/json", "+json", "/octet-stream")):
        raise SchemaRegistryError(
            f"the Content-Type must be {MEDIA_TYPE} or application/json", error_code=415
        )
    data = environ["wsgi.input"].read(_BODY_BYTES_MAX + 1)
    if len(data) > _BODY_BYTES_MAX:
        raise SchemaRegistryError(
            f"the schema exceeds the limit of {SCHEMA_BYTES_MAX:,} bytes", error_code=42201
        )
    try:
        return msgspec.json.decode(data, type=dict[str, Any])
    except (msgspec.MsgspecError, UnicodeError, RecursionError) as error:
        raise SchemaRegistryError(f"the body is not a JSON object: {error}", error_code=400) from None


def _code_of(error: Exception) -> int:
    if isinstance(error, SchemaRegistryError):
        return error.error_code
    return 42205 if isinstance(error, (ReadOnlyError, UnsupportedOperationError)) else 50001
