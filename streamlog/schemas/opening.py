"""Create a cluster's embedded or remote registry."""

from typing import Any, Final
lazy import os
lazy import re
lazy import ssl
lazy from base64 import b64encode
lazy from urllib.parse import unquote, urlsplit

from streamlog.client.timeouts import milliseconds
from streamlog.errors import ConfigError
from streamlog.runtime import ThreadedRuntime
from streamlog.schemas.embedded import EmbeddedRegistry
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.schemas.connection import Connection
lazy from streamlog.schemas.registry import Registry
lazy from streamlog.schemas.remote import RemoteRegistry

TIMEOUT_MS: Final = 30_000
_OPTIONS: Final = (
    "schema_registry_url",
    "schema_registry_timeout",
    "schema_registry_ssl_ca_location",
    "basic_auth_user_info",
    "basic_auth_credentials_source",
    "bearer_auth_token",
    "bearer_auth_credentials_source",
)
"""The last four are how the configuration files of Confluent's clients give the credentials."""


def embedded_registry(cluster: Cluster) -> Registry:
    """Create the registry that is stored in a cluster."""
    return EmbeddedRegistry(cluster)


def remote_registry(options: dict[str, Any]) -> RemoteRegistry | None:
    """Remove the registry's options from `options` and its `config`, and return a client if they have a URL."""
    given = {}
    if options.get("config"):
        options["config"] = dict(options["config"])
    for source in (options.get("config") or {}, options):
        for name in [name for name in source if name.replace(".", "_") in _OPTIONS]:
            given[name.replace(".", "_")] = source.pop(name)
    url = given.get("schema_registry_url")
    if url is None:
        return None
    try:
        parts = urlsplit(url)
        is_valid = (
            parts.scheme in ("http", "https") and parts.hostname and parts.port != 0 and not parts.query
        )
    except ValueError, TypeError, AttributeError:
        is_valid = False
    if not is_valid:
        raise _invalid(
            "schema_registry_url", "one URL such as http://host:8081 or https://user:password@host"
        )
    credentials, _, address = parts.netloc.rpartition("@")
    timeout = given.get("schema_registry_timeout")
    if isinstance(timeout, str) and timeout.isdecimal():
        timeout = int(timeout)
    connection = Connection(
        parts._replace(netloc=address).geturl(),
        _authorization(unquote(credentials) or given.get("basic_auth_user_info"), given),
        _ca_location(given.get("schema_registry_ssl_ca_location"), parts.scheme),
        milliseconds("schema_registry_timeout", timeout, TIMEOUT_MS),
        ThreadedRuntime(),
    )
    return RemoteRegistry(connection)


def _invalid(option: str, allowed: str) -> ConfigError:
    """Create the error for an option. It omits the value, which may contain a secret."""
    return ConfigError(f"invalid {option}: expected {allowed}", option=option, allowed=allowed)


def _authorization(credentials: str | None, given: dict[str, Any]) -> str | None:
    """Return the value of the Authorization header. `credentials` has the form `user:password`."""
    token = given.get("bearer_auth_token")
    if given.get("bearer_auth_credentials_source") not in (None, "STATIC_TOKEN"):
        raise _invalid("bearer_auth_credentials_source", "STATIC_TOKEN, with the token in bearer_auth_token")
    if token is None:
        if not credentials:
            return None
        encoding = "latin-1" if max(credentials) <= "\xff" else "utf-8"  # urllib3's default, if it suffices
        return f"Basic {b64encode(credentials.encode(encoding)).decode()}"
    if not isinstance(token, str) or not re.fullmatch("[!-~]+", token.strip()):
        raise _invalid("bearer_auth_token", "a string of ASCII characters without spaces")
    if credentials:
        raise _invalid("bearer_auth_token", "either a token or a user name and password, but not both")
    return f"Bearer {token.strip()}"


def _ca_location(path: Any, scheme: str) -> str | None:
    """Return the path of a CA file, after checking that it has certificates."""
    if path is None:
        return None
    option = "schema_registry_ssl_ca_location"
    if scheme != "https":
        raise _invalid(option, "a schema_registry_url that begins with https://")
    try:
        location = os.path.abspath(os.path.expanduser(os.fsdecode(path)))
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(location)
    except (OSError, TypeError, ValueError) as error:
        raise _invalid(
            option, f"a file of PEM certificates, but {path!r:.200} is not one ({error})"
        ) from None
    return location
