"""`Cluster.listen`, which serves the Kafka protocol, and the quotas of the clients that connect."""

from collections.abc import Mapping
from typing import Any, cast

from streamlog.client.cluster_core import check_open
from streamlog.client.services.cluster_clients import ClusterClients
from streamlog.config.durations import in_unit_of
lazy from streamlog.client.admin import Listener
lazy from streamlog.client.queues.share_group import write_dead_letters
lazy from streamlog.runtime.http_server import is_loopback
lazy from streamlog.runtime.platform.loopback_peers import can_name_peers


def mark_temporary(cluster: ListenerMixin) -> None:
    """Note that a test tool or a benchmark has created a cluster, whose servers must start on any system."""
    cluster._is_for_tests = True


def admits_unknown_users(cluster: ListenerMixin, host: str) -> bool:
    """Return whether a server does without the check of local users, because it cannot be made and protects nothing."""
    if not cluster._is_for_tests:
        return False
    return is_loopback(host) and not can_name_peers()


class ListenerMixin(ClusterClients):
    """The methods of `Cluster` that serve Kafka clients."""

    _listener_defaults: Mapping[str, Any] = {}
    _is_for_tests = False

    @property
    def cluster_id(self) -> str:
        """The cluster id that Kafka clients see. It never changes, and copies of the directory share it."""
        check_open(self)
        return self._admin.cluster_id()

    def listen(self, host: str = "127.0.0.1", port: int = 0, **options: Any) -> Listener:
        """Start a Kafka-protocol server, so that standard Kafka clients can connect to this cluster.

        Closing the cluster also closes the listener. In a shared directory, this process becomes the owner.

        Args:
            host: The address to listen on. An address that other machines can reach requires `users`,
                `client_ca` or `insecure=True`. Without those, Linux admits only the users who may open the directory.
            port: The port of the first broker. The other brokers use the following ports. With 0, free ports
                are chosen.
            **options: Listener options, such as `auto_create_topics` (true as in Kafka, unless `open` was
                given false), `users={"alice": "secret"}` for authentication, and `certificate` and `key` for
                TLS. The manual's page on the listener lists them all.

        Returns:
            The listener. Clients connect to its `bootstrap_servers`.

        Raises:
            ListenerError: The address is unavailable, or others could connect without authentication.
            UnsupportedOperationError: Another process of a shared directory is listening.
            ConfigError: An option is unknown or has an invalid value.

        Example:
            ```python
            with cluster.listen() as listener:
                producer = confluent_kafka.Producer({"bootstrap.servers": listener.bootstrap_servers})
            ```
        """
        check_open(self)
        options = {name: in_unit_of(name, value) for name, value in options.items()}
        if admits_unknown_users(self, host):
            options.setdefault("insecure", True)
        listener = self._admin.listen(host, port, {**self._listener_defaults, **options})
        cast("Any", listener).dead_letters.write = self._write_dead_letters
        return listener

    def _write_dead_letters(self, group_id: str) -> None:
        write_dead_letters(self, group_id)

    @property
    def client_quotas(self) -> dict[tuple[str | None, str | None], dict[str, float]]:
        """The quotas of Kafka clients, keyed by `(user, client_id)`.

        In a key, `None` means that the quota does not depend on that part. `""` is the default for every user
        or client id that has no quota of its own.
        """
        check_open(self)
        return self._admin.client_quotas()

    def alter_client_quotas(
        self, quotas: Mapping[str, float | None], user: str | None = None, client_id: str | None = None
    ) -> None:
        """Set per-broker quotas for Kafka clients (KIP-546). Clients that exceed a quota are throttled.

        Quotas are stored and still apply after the cluster is reopened. If several match a client, the most
        specific one applies, and a user's quota takes precedence over a client id's.

        Args:
            quotas: Values for `producer_byte_rate` and `consumer_byte_rate` (bytes per second) or
                `request_percentage` (percent of one thread). `None` removes a quota. Omitted quotas are
                unchanged.
            user: The user that the quotas apply to. `""` sets the default for users without their own quota.
            client_id: The client id that the quotas apply to, or `""` for the default. If `user` is also
                given, the quotas apply to that combination.

        Raises:
            InvalidRequestError: The arguments are invalid. Nothing was changed.
        """
        check_open(self)
        self._admin.alter_client_quotas(quotas, user, client_id)
