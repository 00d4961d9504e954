"""ACL and credential types and operations, for layers that may import `broker` but not `core`.

create_acls, delete_acls --metadata log turn--> `AclsChanged` --> image --> `authorizer_of(cluster)`
alter_credentials --metadata log turn--> `ScramCredentialsChanged` --> image --> listener authentication
"""

from collections.abc import Iterable, Sequence

from streamlog.broker.controller.metadata import Decide
from streamlog.core.access.acls import CLUSTER_NAME as CLUSTER_NAME
from streamlog.core.access.acls import Acl as Acl
from streamlog.core.access.acls import AclFilter as AclFilter
from streamlog.core.access.acls import Operation as Operation
from streamlog.core.access.acls import ResourceType as ResourceType
from streamlog.core.access.acls import decide_create, decide_delete
from streamlog.core.access.authorizer import Authorizer as Authorizer
from streamlog.core.access.scram_credentials import decide_alter, describe
from streamlog.core.cluster.access_records import ScramCredential as ScramCredential
from streamlog.errors import StreamlogError
lazy from streamlog.cluster.cluster import BrokerCluster


def create_acls(cluster: BrokerCluster, acls: Sequence[Acl]) -> list[StreamlogError | None]:
    """Store ACLs durably, and return an error or None for each."""
    answer: list[StreamlogError | None] = cluster.ask_controller(
        Decide(lambda image: decide_create(image, acls))
    )
    return answer


def delete_acls(cluster: BrokerCluster, filters: Sequence[AclFilter]) -> list[list[Acl]]:
    """Delete the ACLs that match any of the filters, and return the matches of each filter."""
    answer: list[list[Acl]] = cluster.ask_controller(Decide(lambda image: decide_delete(image, filters)))
    return answer


def alter_credentials(
    cluster: BrokerCluster, upserted: Sequence[ScramCredential], deleted: Sequence[tuple[str, str]]
) -> dict[str, StreamlogError | None]:
    """Add, replace and delete SCRAM credentials, and return an error or None for each user."""
    answer: dict[str, StreamlogError | None] = cluster.ask_controller(
        Decide(lambda image: decide_alter(image, upserted, deleted))
    )
    return answer


def describe_credentials(
    cluster: BrokerCluster, users: Sequence[str]
) -> dict[str, list[ScramCredential] | StreamlogError]:
    """Return each user's credentials or an error. If `users` is empty, return those of all users."""
    return describe(cluster.metadata.image, users)


def authorizer_of(
    cluster: BrokerCluster, super_users: Iterable[str], allow_everyone_if_no_acl_found: bool
) -> Authorizer:
    """Return an authorizer that always uses the cluster's current ACLs."""
    return Authorizer(lambda: cluster.metadata.image.acls, super_users, allow_everyone_if_no_acl_found)
