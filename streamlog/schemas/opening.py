"""Create a cluster's registry. `client.cluster.schemas` imports this module by name."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from streamlog.client.timeouts import milliseconds
from streamlog.errors import ConfigError
from streamlog.runtime import ThreadedRuntime
from streamlog.schemas.embedded import EmbeddedRegistry

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.schemas.registry import Registry

TIMEOUT_MS: Final = 30_000
_OPTIONS: Final = (
    "schema_registry_url",
    "schema_registry_timeout",
    "basic_auth_user_info",
    "basic_auth_credentials_source",
)
"""The last two are how the configuration files of Confluent's clients give the credentials."""


def embedded_registry(cluster: Cluster) -> Registry:
    """Create the registry that is stored in a cluster."""
    return EmbeddedRegistry(cluster)


def remote_registry(options: dict[str, Any]) -> Registry | None:
    """Remove the registry's options from `options` and its `config`, and return a client if they have a URL."""
    from urllib.parse import unquote, urlsplit

    from streamlog.schemas.remote import Connection, RemoteRegistry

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
    except (ValueError, TypeError, AttributeError):
        is_valid = False
    if not is_valid:  # the value is not shown, because it may contain a password
        allowed = "one URL such as http://host:8081 or https://user:password@host"
        raise ConfigError(
            f"invalid schema_registry_url: expected {allowed}", option="schema_registry_url", allowed=allowed
        )
    credentials, _, address = parts.netloc.rpartition("@")
    timeout = given.get("schema_registry_timeout")
    if isinstance(timeout, str) and timeout.isdecimal():
        timeout = int(timeout)
    connection = Connection(
        parts._replace(netloc=address).geturl(),
        unquote(credentials) or given.get("basic_auth_user_info"),
        milliseconds("schema_registry_timeout", timeout, TIMEOUT_MS),
        ThreadedRuntime(),
    )
    return RemoteRegistry(connection)
