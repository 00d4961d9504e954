"""Handlers for DescribeAcls, CreateAcls and DeleteAcls.

A listener that does not authenticate its clients responds with SECURITY_DISABLED (54).
"""

from itertools import groupby
from typing import Final

from streamlog.cluster.remote_clients.access_control import Acl, AclFilter
from streamlog.cluster.remote_clients.access_control import create_acls as create
from streamlog.cluster.remote_clients.access_control import delete_acls as delete
from streamlog.errors import SecurityDisabledError, StreamlogError
from streamlog.wire.protocol.codec import Message
lazy from streamlog.wire.handlers.exchange import Exchange

DISABLED: Final[Message] = {
    "error_code": SecurityDisabledError.code,
    "error_message": "ACLs are disabled because this listener has no users; configure users to enable them",
}


def describe_acls(exchange: Exchange) -> Message:
    """Handle DescribeAcls v1-3.

    Versions: v1 adds prefixed patterns (KIP-290), v2 is flexible, and v3 adds user resources.
    """
    if exchange.listener.security.authorizer is None:
        return DISABLED
    wanted = _filter(exchange.message)
    found = sorted(acl for acl in exchange.cluster.metadata.image.acls if wanted.matches(acl))
    return {
        "error_message": "",
        "resources": [
            {
                **dict(zip(("resource_type", "resource_name", "pattern_type"), resource, strict=True)),
                "acls": [
                    {
                        "principal": acl.principal,
                        "host": acl.host,
                        "operation": acl.operation,
                        "permission_type": acl.permission,
                    }
                    for acl in acls
                ],
            }
            for resource, acls in groupby(found, lambda acl: (acl.resource_type, acl.name, acl.pattern_type))
        ],
    }


def create_acls(exchange: Exchange) -> Message:
    """Handle CreateAcls v1-3. Each ACL succeeds or fails separately. A duplicate is not an error."""
    creations = exchange.message["creations"]
    if exchange.listener.security.authorizer is None:
        return {"results": [DISABLED] * len(creations)}
    errors = create(
        exchange.cluster,
        [
            Acl(
                creation["resource_type"],
                creation["resource_name"],
                creation["resource_pattern_type"],
                creation["principal"],
                creation["host"],
                creation["operation"],
                creation["permission_type"],
            )
            for creation in creations
        ],
    )
    return {"results": [_outcome(error) for error in errors]}


def delete_acls(exchange: Exchange) -> Message:
    """Handle DeleteAcls v1-3. Every filter is matched against the ACLs as they were before the request."""
    filters = exchange.message["filters"]
    if exchange.listener.security.authorizer is None:
        return {"filter_results": [{**DISABLED, "matching_acls": []}] * len(filters)}
    return {
        "filter_results": [
            {
                "error_message": None,
                "matching_acls": [
                    {
                        "error_message": None,
                        "resource_type": acl.resource_type,
                        "resource_name": acl.name,
                        "pattern_type": acl.pattern_type,
                        "principal": acl.principal,
                        "host": acl.host,
                        "operation": acl.operation,
                        "permission_type": acl.permission,
                    }
                    for acl in found
                ],
            }
            for found in delete(exchange.cluster, [_filter(acl_filter) for acl_filter in filters])
        ]
    }


def _filter(entry: Message) -> AclFilter:
    return AclFilter(
        entry["resource_type_filter"],
        entry["resource_name_filter"],
        entry["pattern_type_filter"],
        entry["principal_filter"],
        entry["host_filter"],
        entry["operation"],
        entry["permission_type"],
    )


def _outcome(error: StreamlogError | None) -> Message:
    return {
        "error_code": 0 if error is None else error.code,
        "error_message": "" if error is None else str(error),
    }
