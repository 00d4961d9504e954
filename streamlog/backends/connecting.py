"""`streamlog.connect`, which opens a local cluster or connects to Apache Kafka, depending on a URL."""

import os
from typing import Any

from streamlog.backends.local.opening import can_open_later, open_cluster
from streamlog.backends.local.opening_hooks import announced
from streamlog.backends.remote import KAFKA, connect_kafka
from streamlog.client.cluster.cluster import Cluster
from streamlog.client.cluster.schemas import remote_registry, with_registry
from streamlog.errors import ClusterLockedError, ConfigError
from streamlog.runtime import platform

DIRECTORY = "streamlog://"


def connect(url: str, **options: Any) -> Cluster:
    """Open a local cluster or connect to an Apache Kafka cluster, depending on the URL.

    Args:
        url: A directory path, `"streamlog:///path"`, `":memory:"` or `"kafka://host:port"`. Kafka URLs
            require the `kafka` extra.
        **options: For a local cluster, the arguments of `streamlog.open`. For Kafka, `timeout` (the seconds
            to wait for a broker to respond, 10 by default) and librdkafka's connection options, such as
            `security_protocol="SASL_SSL"`. With a Kafka URL, the arguments of `open` are ignored.
            `schema_registry_url` makes `cluster.schemas` and the serdes use the schema registry at that
            address, which may include `user:password@`. `schema_registry_timeout` is the number of seconds
            for which requests to it are retried, 30 by default. `schema_registry_ssl_ca_location` is the
            PEM file of its private CA, and `bearer_auth_token` is a token to send instead of a password.

    Returns:
        The cluster.

    Raises:
        ConfigError: The URL is malformed or has an unknown scheme, or an option is invalid.
        BrokerNotAvailableError: No Kafka broker responded in time.
        AuthenticationError: Authentication with the Kafka cluster failed.
        UnsupportedOperationError: The URL is a Kafka URL, and the `kafka` extra is not installed.

    Example:
        ```python
        with streamlog.connect(os.environ.get("LOG_URL", "data/")) as cluster:
            print(cluster.topics)
        ```
    """
    registry = remote_registry(options)
    return with_registry(_connected(url, options), registry)


def _connected(url: str, options: dict[str, Any]) -> Cluster:
    if not isinstance(url, str):
        raise ConfigError(
            f"invalid url={url!r} for connect(): expected a string", option="url", value=url, allowed="a str"
        )
    if url.startswith(KAFKA):
        options = {name: value for name, value in options.items() if name != "shared"}
        return announced(connect_kafka(url, options))
    check_location(url)
    return open_cluster(directory_of(url), **options)


def connect_or_join(url: str) -> Cluster:
    """Connect to a cluster. A directory is opened exclusively, unless it is already shared."""
    try:
        return connect(url)
    except ClusterLockedError as error:
        if not error.facts.get("is_shared"):
            raise
    return connect(url, shared=True)


def deferred_directory(url: str) -> str | None:
    """Return the absolute path if the URL is a directory that can be opened on first use. Raises ConfigError."""
    if url.startswith(KAFKA):
        return None
    check_location(url)
    path = directory_of(url)
    return os.path.realpath(path) if can_open_later(path) else None


def directory_of(url: str) -> str:
    """Return the path in a `streamlog://` URL, or any other string unchanged."""
    path = url.removeprefix(DIRECTORY)
    has_drive = platform.IS_WINDOWS and path != url and path[0:3:2] == "/:"  # as in streamlog:///C:/data
    return path[1:] if has_drive else path


def check_location(url: str) -> None:
    """Raise ConfigError if a location that is not a Kafka URL does not look like a directory either."""
    host, _, port = url.rpartition(":")
    if port.isdecimal() and host and not host.startswith(":") and "/" not in host:
        raise ConfigError(
            f"connect({url!r}) looks like a host and port; did you mean {KAFKA + url!r}? "
            f"For a directory of that name, use {'./' + url!r}",
            option="url",
            value=url,
            allowed="a path, streamlog:///path, ':memory:', kafka://host:port",
            suggestion=KAFKA + url,
        )
    if not url.startswith(DIRECTORY) and ("://" in url or url.startswith("kafka:")):
        raise ConfigError(
            f"invalid url={url!r} for connect(): expected a path, streamlog:///path, ':memory:' or kafka://host:port",
            option="url",
            value=url,
            allowed="a path, streamlog:///path, ':memory:', kafka://host:port",
        )
