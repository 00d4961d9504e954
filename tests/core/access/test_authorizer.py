"""Authorization decisions and their precedence, following the rules of Kafka's StandardAuthorizer."""

import pytest

from streamlog.core.access.acls import Acl, Operation, ResourceType
from streamlog.core.access.authorizer import Authorizer

READ, WRITE, DESCRIBE = Operation.READ, Operation.WRITE, Operation.DESCRIBE
LITERAL, PREFIXED = 3, 4


def allow(
    name: str, operation: int, principal: str = "User:alice", host: str = "*", pattern: int = LITERAL
) -> Acl:
    return Acl(2, name, pattern, principal, host, operation, 3)


def deny(
    name: str, operation: int, principal: str = "User:alice", host: str = "*", pattern: int = LITERAL
) -> Acl:
    return Acl(2, name, pattern, principal, host, operation, 2)


@pytest.mark.parametrize("by_default", [False, True])
@pytest.mark.parametrize(
    ("acls", "operation", "allowed"),  # None: the default applies
    [
        ([], READ, None),
        ([allow("orders", READ)], READ, True),
        ([allow("orders", READ)], WRITE, False),
        ([allow("orders", READ), deny("orders", READ)], READ, False),
        ([allow("orders", READ), deny("*", READ)], READ, False),
        ([allow("*", READ), deny("ord", READ, pattern=PREFIXED)], READ, False),
        ([allow("orders", READ), deny("orders", Operation.ALL)], READ, False),
        ([allow("orders", Operation.ALL)], WRITE, True),
        ([allow("ord", READ, pattern=PREFIXED)], READ, True),
        ([allow("ord", READ)], READ, None),  # a literal name does not match as a prefix
        ([allow("*", READ)], READ, True),
        ([allow("orders", READ, "User:*")], READ, True),
        ([allow("orders", READ, "Group:*")], READ, False),
        ([allow("orders", READ, host="10.0.0.1")], READ, True),
        ([allow("orders", READ, host="10.0.0.2")], READ, False),
        ([allow("orders", READ, "User:bob")], READ, False),  # any ACL on the resource disables the default
        ([deny("orders", READ, "User:bob")], READ, False),
        *(
            ([allow("orders", operation)], DESCRIBE, True)
            for operation in (READ, WRITE, Operation.DELETE, Operation.ALTER, DESCRIBE)
        ),
        ([allow("orders", Operation.CREATE)], DESCRIBE, False),
        ([allow("orders", Operation.ALTER_CONFIGS)], Operation.DESCRIBE_CONFIGS, True),
        ([allow("orders", Operation.ALTER_CONFIGS)], DESCRIBE, False),
        ([allow("orders", READ), deny("orders", READ)], DESCRIBE, True),  # DENY implies no other operation
        ([Acl(3, "orders", LITERAL, "User:alice", "*", READ, 3)], READ, None),  # a group with the same name
    ],
)
def test_precedence(acls: list[Acl], operation: Operation, allowed: bool | None, by_default: bool) -> None:
    judge = Authorizer(lambda: frozenset(acls), ["User:admin"], by_default)
    question = ("10.0.0.1", operation, ResourceType.TOPIC, "orders")
    assert judge.allows("User:alice", *question) is (by_default if allowed is None else allowed)
    assert judge.allows("User:admin", *question) is True


def test_acl_change_applies_to_the_next_check() -> None:
    acls = frozenset({allow("orders", READ)})
    judge = Authorizer(lambda: acls)
    question = ("User:alice", "h", READ, ResourceType.TOPIC, "orders")
    assert judge.allows(*question)
    acls = frozenset({deny("orders", READ)})
    assert not judge.allows(*question)
    assert "1 ACLs" in repr(judge)


@pytest.mark.parametrize(
    ("acls", "allowed"),
    [
        ([], False),
        ([allow("orders", WRITE)], True),
        ([allow("orders", READ)], False),
        ([allow("orders", WRITE), deny("*", WRITE)], False),
        ([allow("orders", WRITE), deny("orders", WRITE)], False),
        ([allow("orders", WRITE), deny("ord", WRITE, pattern=PREFIXED)], False),
        ([allow("ord", WRITE, pattern=PREFIXED), deny("orders", WRITE)], True),
        ([allow("ord", WRITE, pattern=PREFIXED), deny("ord", WRITE)], True),
        ([allow("*", WRITE), deny("orders", WRITE), deny("a", WRITE, pattern=PREFIXED)], True),
        ([allow("orders", WRITE), deny("others", WRITE)], True),
    ],
)
def test_allows_any_reports_whether_some_topic_is_writable(acls: list[Acl], allowed: bool) -> None:
    judge = Authorizer(lambda: frozenset(acls))
    assert judge.allows_any("User:alice", "h", WRITE, ResourceType.TOPIC) is allowed
    assert Authorizer(lambda: frozenset(acls), ["User:alice"]).allows_any(
        "User:alice", "h", WRITE, ResourceType.TOPIC
    )
