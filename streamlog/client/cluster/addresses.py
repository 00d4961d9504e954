"""The addresses of a test cluster, and the environment variables that pass them to the code under test."""

import re
from collections.abc import Iterable
from functools import cached_property
from typing import Final

from streamlog.client.cluster.listening import mark_temporary
from streamlog.errors import ConfigError
lazy from streamlog.client.cluster.cluster import Cluster

_PLACEHOLDER: Final = re.compile(r"\{(\w+)\}")
_ATTRIBUTES: Final = {"bootstrap": "kafka_bootstrap", "registry": "schema_registry_url"}


class Addresses:
    """The servers of a cluster. Each starts on a free port on first use, and stops when the cluster is closed.

    Attributes:
        cluster: The cluster.
    """

    def __init__(self, cluster: Cluster) -> None:
        mark_temporary(cluster)
        self.cluster = cluster

    @cached_property
    def kafka_bootstrap(self) -> str:
        """The `bootstrap.servers` address for Kafka clients."""
        return self.cluster.listen().bootstrap_servers

    @cached_property
    def schema_registry_url(self) -> str:
        """The URL of the schema registry."""
        return self.cluster.schemas.listen(port=0).url


def variables_for(addresses: Addresses, entries: Iterable[str], option: str) -> dict[str, str]:
    """Return the environment variables that a user has named, and start the servers that they refer to.

    An entry is `NAME=TEXT`, where the text may contain `{bootstrap}` and `{registry}`, or names that are
    separated by commas. Those get the brokers' address, or the registry's if they contain "REGISTRY".
    Raise ConfigError for any other entry.
    """
    templates: dict[str, str] = {}
    for entry in entries:
        names, has_text, text = entry.partition("=")
        listed = names.replace(",", " ").split()
        if not listed or not _ATTRIBUTES.keys() >= set(_PLACEHOLDER.findall(text)):
            allowed = "NAME, or NAME=TEXT with the placeholders {bootstrap} and {registry}"
            raise ConfigError(
                f"invalid {option} {entry!r}: expected {allowed}", option=option, value=entry, allowed=allowed
            )
        for name in listed:
            default = "{registry}" if "REGISTRY" in name.upper() else "{bootstrap}"
            templates[name] = text if has_text else default
    return {
        name: _PLACEHOLDER.sub(lambda match: getattr(addresses, _ATTRIBUTES[match[1]]), template)
        for name, template in templates.items()
    }
