import pytest

from streamlog.core.access.scram_credentials import decide_alter, describe
from streamlog.core.cluster.access_records import ScramCredential, ScramCredentialsChanged
from streamlog.core.cluster.cluster_image import ClusterImage
from streamlog.errors import StreamlogError

SHA_256, SHA_512 = "SCRAM-SHA-256", "SCRAM-SHA-512"


def credential(
    user: str = "bob", mechanism: str = SHA_256, iterations: int = 4096, salt: bytes = b"salt", size: int = 32
) -> ScramCredential:
    return ScramCredential(user, mechanism, iterations, salt, b"k" * size, b"s" * size)


def image_with(*credentials: ScramCredential) -> ClusterImage:
    image = ClusterImage()
    image.apply(ScramCredentialsChanged(list(credentials)))
    return image


def codes(errors: dict[str, StreamlogError | None]) -> dict[str, int]:
    return {user: 0 if error is None else error.code for user, error in errors.items()}


def test_credentials_are_created_replaced_and_deleted() -> None:
    image = image_with(credential("alice"))
    newer, other = credential("alice", iterations=8192), credential("bob", SHA_512, size=64)
    records, errors = decide_alter(image, [newer, other], [])
    assert codes(errors) == {"alice": 0, "bob": 0}
    image.apply(records[0])
    assert describe(image, []) == {"alice": [newer], "bob": [other]}
    records, errors = decide_alter(image, [], [("alice", SHA_256)])
    image.apply(records[0])
    assert describe(image, []) == {"bob": [other]}


@pytest.mark.parametrize(
    ("upserted", "deleted", "code"),
    [
        ([credential(iterations=4095)], [], 93),
        ([credential(iterations=16_385)], [], 93),
        ([credential(salt=b"")], [], 93),
        ([credential(size=0)], [], 93),
        ([credential(mechanism="SCRAM-SHA-1")], [], 33),
        ([credential(), credential()], [], 92),
        ([credential()], [("bob", SHA_256)], 92),
        ([credential()], [("bob", SHA_512)], 91),
        ([], [("bob", "PLAIN")], 33),
    ],
)
def test_alterations_of_one_user_are_atomic(
    upserted: list[ScramCredential], deleted: list[tuple[str, str]], code: int
) -> None:
    right = credential("eve")
    records, errors = decide_alter(image_with(credential("alice")), [*upserted, right], deleted)
    assert codes(errors) == {"bob": code, "eve": 0}
    assert records == [ScramCredentialsChanged([right])]


def test_empty_user_name_is_rejected() -> None:
    assert codes(decide_alter(ClusterImage(), [credential("")], [])[1]) == {"": 93}


def test_describe_reports_unknown_and_duplicate_users() -> None:
    both = [credential("alice"), credential("alice", SHA_512, size=64)]
    responses = describe(image_with(*both), ["alice", "bob", "eve", "eve"])
    assert responses["alice"] == both
    assert [getattr(responses[user], "code", 0) for user in ("bob", "eve")] == [91, 92]


def test_repr_hides_the_keys() -> None:
    assert "kk" not in repr(credential()) + repr(ScramCredentialsChanged([credential()]))
