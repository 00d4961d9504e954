"""The bit field of operations that a client may perform on a topic, a group or the cluster (KIP-430).

Sources: Kafka AuthHelper, AclEntry.
"""

from typing import Final

from streamlog.cluster.remote_clients.access_control import CLUSTER_NAME, Operation, ResourceType
lazy from streamlog.wire.handlers.exchange import Exchange
lazy from streamlog.wire.server.connection import Connection

OPERATIONS_OMITTED: Final = -2_147_483_648
READ, DELETE, DESCRIBE = Operation.READ, Operation.DELETE, Operation.DESCRIBE
CHANGES: Final = (Operation.CREATE, Operation.ALTER, Operation.DESCRIBE_CONFIGS, Operation.ALTER_CONFIGS)
OPERATIONS: Final = {
    ResourceType.TOPIC: (READ, Operation.WRITE, DELETE, DESCRIBE, *CHANGES),
    ResourceType.GROUP: (READ, DELETE, DESCRIBE, Operation.DESCRIBE_CONFIGS, Operation.ALTER_CONFIGS),
    ResourceType.CLUSTER: (DESCRIBE, *CHANGES, Operation.CLUSTER_ACTION, Operation.IDEMPOTENT_WRITE),
}
"""All operations of each resource type. Without authentication, every client may perform them."""


def is_authorized(exchange: Exchange, operation: Operation, kind: ResourceType, name: str) -> bool:
    """Return whether the client may perform an operation on a resource."""
    return is_client_authorized(exchange.connection, operation, kind, name)


def is_client_authorized(client: Connection, operation: Operation, kind: ResourceType, name: str) -> bool:
    """Like `is_authorized`, but outside of a request."""
    authorizer = client.listener.security.authorizer
    return authorizer is None or authorizer.allows(client.principal, client.host, operation, kind, name)


def authorized_operations(exchange: Exchange, kind: ResourceType, name: str = CLUSTER_NAME) -> int:
    """Return the client's permitted operations as a bit field, or 0 for a cluster it may not describe."""
    found = sum(
        1 << operation for operation in OPERATIONS[kind] if is_authorized(exchange, operation, kind, name)
    )
    return 0 if kind is ResourceType.CLUSTER and not found & 1 << DESCRIBE else found
