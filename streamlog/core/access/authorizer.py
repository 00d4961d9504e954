"""Decide from the ACLs whether a principal may perform an operation (sans-I/O).

The first rule that matches decides:

    the principal is a super user                               allowed
    an ACL of any pattern type denies the operation             denied
    an ACL allows the operation, or one that implies it         allowed
    the resource has any ACL, for any principal                 denied
    the resource has no ACL                                     `allow_everyone_if_no_acl_found`

Invariants:
 1. DENY takes precedence over ALLOW, regardless of order, names and patterns.
 2. Allowing READ, WRITE, DELETE or ALTER implies DESCRIBE, and allowing ALTER_CONFIGS implies
    DESCRIBE_CONFIGS. DENY implies nothing.
 3. ACL changes take effect with the next check, because cached results are tied to one set of ACLs.

Sources: Kafka StandardAuthorizerData, Authorizer.authorizeByResourceType; KIP-11, KIP-290, KIP-679.
Not implemented: Kafka's exception that `*` does not cover groups and transactional ids whose names begin with
an asterisk.
"""

from collections.abc import Callable, Iterable
from typing import Final

from streamlog.core.access.acls import WILDCARD, Acl, Operation, PatternType, Permission, ResourceType

ANY_USER: Final = "User:*"
CACHED_RESULTS_MAX: Final = 10_000
_PLACEHOLDER_NAME: Final = "hardcode"
"""The arbitrary resource name that Kafka checks to find out whether access is allowed by default."""
_IMPLIED_BY: Final = {
    Operation.DESCRIBE: {Operation.READ, Operation.WRITE, Operation.DELETE, Operation.ALTER},
    Operation.DESCRIBE_CONFIGS: {Operation.ALTER_CONFIGS},
}


class Authorizer:
    """The authorizer of one listener. It is thread-safe."""

    def __init__(
        self,
        acls: Callable[[], frozenset[Acl]],
        super_users: Iterable[str] = (),
        allow_everyone_if_no_acl_found: bool = False,
    ) -> None:
        """Create an authorizer. `acls` returns the current ACLs; a super user has the form "User:admin"."""
        self._acls = acls
        self._super_users = frozenset(super_users)
        self._allows_by_default = allow_everyone_if_no_acl_found
        self._cache: tuple[frozenset[Acl], dict[tuple[object, ...], bool]] = (frozenset(), {})

    def __repr__(self) -> str:
        return f"Authorizer({len(self._acls())} ACLs, {len(self._super_users)} super users)"

    def allows(
        self, principal: str, host: str, operation: Operation, resource_type: ResourceType, name: str
    ) -> bool:
        """Return whether `principal`, connecting from `host`, may perform the operation on the resource."""
        if principal in self._super_users:
            return True
        acls = self._acls()
        cached_acls, results = self._cache
        if cached_acls is not acls or len(results) >= CACHED_RESULTS_MAX:
            results = {}
            self._cache = acls, results
        key = (principal, host, operation, resource_type, name)
        is_allowed = results.get(key)
        if is_allowed is None:
            is_allowed = results[key] = self._evaluate(acls, *key)
        return is_allowed

    def _evaluate(
        self,
        acls: frozenset[Acl],
        principal: str,
        host: str,
        operation: Operation,
        resource_type: ResourceType,
        name: str,
    ) -> bool:
        covering = [acl for acl in acls if acl.resource_type == resource_type and _covers(acl, name)]
        applicable = [acl for acl in covering if _is_for(acl, principal, host)]
        if any(acl.permission == Permission.DENY and _has_operation(acl, operation) for acl in applicable):
            return False
        implying = _IMPLIED_BY.get(operation, ())
        if any(
            acl.permission == Permission.ALLOW
            and (_has_operation(acl, operation) or acl.operation in implying)
            for acl in applicable
        ):
            return True
        return self._allows_by_default and not covering

    def allows_any(
        self, principal: str, host: str, operation: Operation, resource_type: ResourceType
    ) -> bool:
        """Return whether `principal` may perform the operation on at least one resource of this type."""
        if self.allows(principal, host, operation, resource_type, _PLACEHOLDER_NAME):
            return True
        applicable = [
            acl
            for acl in self._acls()
            if acl.resource_type == resource_type
            and _is_for(acl, principal, host)
            and _has_operation(acl, operation)
        ]
        denied = [acl for acl in applicable if acl.permission == Permission.DENY]
        return any(
            not any(_covers_all_of(denial, acl) for denial in denied)
            for acl in applicable
            if acl.permission == Permission.ALLOW
        )


def _is_for(acl: Acl, principal: str, host: str) -> bool:
    return acl.principal in (principal, ANY_USER) and acl.host in (host, WILDCARD)


def _has_operation(acl: Acl, operation: Operation) -> bool:
    return acl.operation in (operation, Operation.ALL)


def _covers(acl: Acl, name: str) -> bool:
    if acl.pattern_type == PatternType.PREFIXED:
        return name.startswith(acl.name)
    return acl.name in (name, WILDCARD)


def _covers_all_of(acl: Acl, other: Acl) -> bool:
    """Return whether `acl` matches every name that `other` matches."""
    if acl.pattern_type == PatternType.LITERAL and acl.name == WILDCARD:
        return True
    if other.pattern_type == PatternType.LITERAL and other.name == WILDCARD:
        return False
    if acl.pattern_type == PatternType.PREFIXED:
        return other.name.startswith(acl.name)
    return other.pattern_type == PatternType.LITERAL and acl.name == other.name
