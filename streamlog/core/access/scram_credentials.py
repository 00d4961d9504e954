"""Validate, alter and describe the cluster's SCRAM credentials (sans-I/O).

Credentials are stored in the cluster image, and the controller changes them with `ScramCredentialsChanged`
records. Listeners use them to authenticate users.

Sources: KIP-554; Kafka ScramControlManager, ScramImage.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final

from streamlog.core.cluster.access_records import ScramCredential, ScramCredentialsChanged
from streamlog.core.cluster.cluster_image import ClusterImage
from streamlog.errors import (
    DuplicateResourceError,
    ResourceNotFoundError,
    StreamlogError,
    UnacceptableCredentialError,
    UnsupportedSaslMechanismError,
)

KEY_BYTES: Final = {"SCRAM-SHA-256": 32, "SCRAM-SHA-512": 64}
ITERATIONS_MIN: Final = 4_096
ITERATIONS_MAX: Final = 16_384


def decide_alter(
    image: ClusterImage, upserted: Sequence[ScramCredential], deleted: Sequence[tuple[str, str]]
) -> tuple[list[ScramCredentialsChanged], dict[str, StreamlogError | None]]:
    """Return the record for the changed credentials, if any, and an error or None for each user.

    A user's changes are applied together or not at all. `deleted` holds (user, mechanism) pairs.
    """
    errors: dict[str, StreamlogError | None] = {}
    named = Counter([*deleted, *((credential.user, credential.mechanism) for credential in upserted)])
    for (user, mechanism), times in named.items():
        if errors.get(user) is None:
            errors[user] = _name_error(user, mechanism, times)
    for user, mechanism in deleted:
        if errors[user] is None and (user, mechanism) not in image.scram_credentials:
            errors[user] = ResourceNotFoundError(f"user {user!r} has no credentials for {mechanism}")
    for credential in upserted:
        errors[credential.user] = errors[credential.user] or _credential_error(credential)
    upserted = [credential for credential in upserted if errors[credential.user] is None]
    deleted = [key for key in deleted if errors[key[0]] is None]
    return [ScramCredentialsChanged(upserted, deleted)] if upserted or deleted else [], errors


def _name_error(user: str, mechanism: str, times: int) -> StreamlogError | None:
    if not user or "\0" in user:
        return UnacceptableCredentialError("the user name must not be empty or contain NUL characters")
    if mechanism not in KEY_BYTES:
        return UnsupportedSaslMechanismError(
            f"{mechanism} is not supported; supported mechanisms: {', '.join(KEY_BYTES)}"
        )
    if times > 1:
        return DuplicateResourceError(
            f"the {mechanism} credential of user {user!r} is altered more than once in the request"
        )
    return None


def _credential_error(credential: ScramCredential) -> StreamlogError | None:
    if not ITERATIONS_MIN <= credential.iterations <= ITERATIONS_MAX:
        return UnacceptableCredentialError(
            f"invalid iteration count {credential.iterations}: expected {ITERATIONS_MIN} to {ITERATIONS_MAX}"
        )
    if not credential.salt or len(credential.stored_key) != KEY_BYTES[credential.mechanism]:
        return UnacceptableCredentialError(
            f"{credential.mechanism} requires a salt and a salted password of {KEY_BYTES[credential.mechanism]} bytes"
        )
    return None


def describe(image: ClusterImage, users: Iterable[str]) -> dict[str, list[ScramCredential] | StreamlogError]:
    """Return each user's credentials or an error. If `users` is empty, return those of all users."""
    found: dict[str, list[ScramCredential]] = {}
    for (user, _), credential in sorted(image.scram_credentials.items()):
        found.setdefault(user, []).append(credential)
    results: dict[str, list[ScramCredential] | StreamlogError] = {}
    for user, times in Counter(users).items():
        if times > 1:
            results[user] = DuplicateResourceError(f"user {user!r} appears more than once in the request")
        else:
            results[user] = found.get(user) or ResourceNotFoundError(f"user {user!r} has no credentials")
    return results or dict(found)
