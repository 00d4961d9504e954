"""Access control lists: their enums, validation and filters (sans-I/O).

    principal    host   permission   operation   resource type   name     pattern type
    User:alice   *      ALLOW        READ        TOPIC           orders   LITERAL or PREFIXED

ACLs are stored in the cluster image, and the controller changes them with `AclsChanged` records. `authorizer`
evaluates them.

Sources: Kafka AclControlManager, AclApis, ResourcePatternFilter, AccessControlEntryFilter; KIP-290
(prefixes).
"""

from collections.abc import Iterable, Sequence
from enum import IntEnum
from typing import Final

import msgspec

from streamlog.core.cluster.access_records import Acl, AclsChanged
from streamlog.core.cluster.cluster_image import ClusterImage
from streamlog.errors import InvalidRequestError, StreamlogError

__all__ = [
    "CLUSTER_NAME",
    "Acl",
    "AclFilter",
    "Operation",
    "PatternType",
    "Permission",
    "ResourceType",
    "check_acl",
    "decide_create",
    "decide_delete",
]

CLUSTER_NAME: Final = "kafka-cluster"
"""The name of the only resource of type CLUSTER."""
WILDCARD: Final = "*"


class ResourceType(IntEnum):
    """The type of resource that an ACL protects."""

    ANY = 1
    TOPIC = 2
    GROUP = 3
    CLUSTER = 4
    TRANSACTIONAL_ID = 5
    DELEGATION_TOKEN = 6
    USER = 7


class PatternType(IntEnum):
    """The way an ACL's name is matched against resource names. ANY and MATCH are valid only in filters."""

    ANY = 1
    MATCH = 2
    LITERAL = 3
    PREFIXED = 4


class Operation(IntEnum):
    """An operation that an ACL allows or denies."""

    ANY = 1
    ALL = 2
    READ = 3
    WRITE = 4
    CREATE = 5
    DELETE = 6
    ALTER = 7
    DESCRIBE = 8
    CLUSTER_ACTION = 9
    DESCRIBE_CONFIGS = 10
    ALTER_CONFIGS = 11
    IDEMPOTENT_WRITE = 12
    CREATE_TOKENS = 13
    DESCRIBE_TOKENS = 14
    TWO_PHASE_COMMIT = 15


class Permission(IntEnum):
    """Whether an ACL allows or denies its operation."""

    ANY = 1
    DENY = 2
    ALLOW = 3


class AclFilter(msgspec.Struct, frozen=True):
    """A filter that selects ACLs. None and ANY match any value, so the default filter selects all ACLs."""

    resource_type: int = ResourceType.ANY
    name: str | None = None
    pattern_type: int = PatternType.ANY
    """MATCH selects every ACL that applies to a resource called `name`, including prefixes and wildcards."""
    principal: str | None = None
    host: str | None = None
    operation: int = Operation.ANY
    permission: int = Permission.ANY

    def matches(self, acl: Acl) -> bool:
        return (
            self.resource_type in (ResourceType.ANY, acl.resource_type)
            and self._matches_name(acl)
            and self.principal in (None, acl.principal)
            and self.host in (None, acl.host)
            and self.operation in (Operation.ANY, acl.operation)
            and self.permission in (Permission.ANY, acl.permission)
        )

    def _matches_name(self, acl: Acl) -> bool:
        if self.pattern_type not in (PatternType.ANY, PatternType.MATCH, acl.pattern_type):
            return False
        if self.name is None or self.name == acl.name:
            return True
        if self.pattern_type != PatternType.MATCH:
            return False
        if acl.pattern_type == PatternType.PREFIXED:
            return self.name.startswith(acl.name)
        return acl.name == WILDCARD


def check_acl(acl: Acl) -> None:
    """Raise InvalidRequestError if the ACL is invalid."""
    if acl.resource_type == ResourceType.CLUSTER and acl.name != CLUSTER_NAME:
        raise InvalidRequestError(
            f"invalid name {acl.name!r} for a resource of type CLUSTER: expected {CLUSTER_NAME!r}"
        )
    if not acl.name:
        raise InvalidRequestError(
            'an ACL requires a resource name; use "*" to match all resources of its type'
        )
    if ":" not in acl.principal:
        raise InvalidRequestError(
            f"invalid principal {acl.principal!r}: expected type:name, such as User:alice"
        )
    for kind, value in (
        (ResourceType, acl.resource_type),
        (Operation, acl.operation),
        (Permission, acl.permission),
        (PatternType, acl.pattern_type),
    ):
        allowed = [member for member in kind if member.name not in ("ANY", "MATCH")]
        if value not in allowed:
            raise InvalidRequestError(
                f"invalid {kind.__name__} {value} in an ACL; valid values: "
                + ", ".join(f"{member.name} {member.value}" for member in allowed)
            )


def decide_create(
    image: ClusterImage, acls: Sequence[Acl]
) -> tuple[list[AclsChanged], list[StreamlogError | None]]:
    """Return the record that adds the new ACLs, if any, and an error or None for each requested ACL."""
    errors: list[StreamlogError | None] = []
    created: dict[Acl, None] = {}
    for acl in acls:
        try:
            check_acl(acl)
        except StreamlogError as error:
            errors.append(error)
        else:
            errors.append(None)
            if acl not in image.acls:
                created[acl] = None
    return [AclsChanged(list(created))] if created else [], errors


def decide_delete(
    image: ClusterImage, filters: Iterable[AclFilter]
) -> tuple[list[AclsChanged], list[list[Acl]]]:
    """Return the record that deletes the matching ACLs, if any, and the matches of each filter.

    Every filter is applied to the ACLs as they were before the request.
    """
    found = [[acl for acl in sorted(image.acls) if acl_filter.matches(acl)] for acl_filter in filters]
    deleted = sorted({acl for acls in found for acl in acls})
    return [AclsChanged([], deleted)] if deleted else [], found
