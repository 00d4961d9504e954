"""Connections of users who have few ACLs."""

from contextlib import contextmanager

from confluent_kafka.admin import (
    AclBinding,
    AclOperation,
    AclPermissionType,
    AdminClient,
    ResourcePatternType,
    ResourceType,
)

import streamlog


def login(user):
    return {
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "PLAIN",
        "sasl.username": user,
        "sasl.password": "secret",
    }


@contextmanager
def least_privileges(served, inputs, outputs):
    """Connect as a user who has only the ACLs of a Kafka Streams application named "app"."""
    literal = ResourcePatternType.LITERAL
    prefixed = ResourcePatternType.PREFIXED
    kinds = (ResourceType.TOPIC, ResourceType.GROUP, ResourceType.TRANSACTIONAL_ID)
    rights = [
        *((ResourceType.TOPIC, topic, literal, AclOperation.READ) for topic in inputs),
        *((ResourceType.TOPIC, topic, literal, AclOperation.WRITE) for topic in outputs),
        *((kind, "app", prefixed, AclOperation.ALL) for kind in kinds),
    ]
    acls = [AclBinding(*right[:3], "User:app", "*", right[3], AclPermissionType.ALLOW) for right in rights]
    users = {"admin": "secret", "app": "secret"}
    with served.listen(users=users, super_users=["admin"], allow_everyone_if_no_acl_found=False) as listener:
        admin = AdminClient({"bootstrap.servers": listener.bootstrap_servers, **login("admin")})
        for created in admin.create_acls(acls).values():
            created.result()
        del admin
        with streamlog.connect(f"kafka://{listener.bootstrap_servers}", config=login("app")) as cluster:
            yield cluster
