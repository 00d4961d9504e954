"""ACL validation and filter matching."""

import pytest

from streamlog.core.access.acls import Acl, AclFilter, check_acl, decide_create, decide_delete
from streamlog.core.cluster.cluster_image import ClusterImage
from streamlog.errors import InvalidRequestError

ORDERS = Acl(2, "orders", 3, "User:alice", "*", 3, 3)
PREFIX = Acl(2, "ord", 4, "User:alice", "*", 3, 3)
ALL = Acl(2, "*", 3, "User:bob", "10.0.0.1", 4, 2)
GROUP = Acl(3, "orders", 3, "User:bob", "*", 3, 3)


@pytest.mark.parametrize(
    ("wanted", "found"),
    [
        (AclFilter(), {ORDERS, PREFIX, ALL, GROUP}),
        (AclFilter(resource_type=2), {ORDERS, PREFIX, ALL}),
        (AclFilter(name="orders"), {ORDERS, GROUP}),
        (AclFilter(2, "orders", 2), {ORDERS, PREFIX, ALL}),  # MATCH: all ACLs that apply to the name
        (AclFilter(2, "orders", 4), set()),  # PREFIXED: no ACL has exactly this prefix
        (AclFilter(2, "ord", 4), {PREFIX}),
        (AclFilter(2, "ordinary", 2), {PREFIX, ALL}),
        (AclFilter(pattern_type=4), {PREFIX}),
        (AclFilter(principal="User:bob"), {ALL, GROUP}),
        (AclFilter(host="*"), {ORDERS, PREFIX, GROUP}),
        (AclFilter(operation=4), {ALL}),
        (AclFilter(permission=2), {ALL}),
    ],
)
def test_filter_selects_the_matching_acls(wanted: AclFilter, found: set[Acl]) -> None:
    image = ClusterImage()
    (created,), errors = decide_create(image, [ORDERS, PREFIX, ALL, GROUP, ORDERS])
    assert errors == [None] * 5
    image.apply(created)
    assert len(image.acls) == 4
    assert decide_create(image, [ORDERS]) == ([], [None])
    records, responses = decide_delete(image, [wanted, AclFilter(name="nowhere")])
    assert (set(responses[0]), responses[1]) == (found, [])
    for record in records:
        image.apply(record)
    assert image.acls == {ORDERS, PREFIX, ALL, GROUP} - found


@pytest.mark.parametrize(
    ("acl", "expected"),
    [
        (Acl(4, "mine", 3, "User:a", "*", 3, 3), "kafka-cluster"),
        (Acl(2, "", 3, "User:a", "*", 3, 3), "requires a resource name"),
        (Acl(2, "t", 3, "alice", "*", 3, 3), "User:alice"),
        (Acl(1, "t", 3, "User:a", "*", 3, 3), "invalid ResourceType"),
        (Acl(2, "t", 2, "User:a", "*", 3, 3), "invalid PatternType"),
        (Acl(2, "t", 3, "User:a", "*", 1, 3), "invalid Operation"),
        (Acl(2, "t", 3, "User:a", "*", 3, 9), "invalid Permission"),
    ],
)
def test_invalid_acl_is_rejected_with_a_reason(acl: Acl, expected: str) -> None:
    with pytest.raises(InvalidRequestError, match=expected):
        check_acl(acl)
    records, (error,) = decide_create(ClusterImage(), [acl])
    assert records == []
    assert expected in str(error)
