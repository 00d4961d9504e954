"""Handlers for DescribeUserScramCredentials and AlterUserScramCredentials (KIP-554).

These APIs manage the users that are stored in the cluster's metadata. Every SASL listener accepts them.
"""

from typing import Final

from streamlog.cluster.remote_clients.access_control import (
    ScramCredential,
    alter_credentials,
    describe_credentials,
)
from streamlog.errors import ResourceNotFoundError, SecurityDisabledError, StreamlogError
from streamlog.wire.protocol.codec import Message
from streamlog.wire.security.scram import HASHES, keys_of
lazy from streamlog.wire.handlers.exchange import Exchange

MECHANISMS: Final = dict(enumerate(HASHES, 1))
NUMBERS: Final = {name: number for number, name in MECHANISMS.items()}


def describe_user_scram_credentials(exchange: Exchange) -> Message:
    """Handle DescribeUserScramCredentials v0. Returns mechanisms and iterations, but never keys."""
    requested = [user["name"] for user in exchange.message["users"] or ()]
    results = []
    for user, found in describe_credentials(exchange.cluster, requested).items():
        if isinstance(found, StreamlogError):
            results.append(_outcome(user, found))
            if isinstance(found, ResourceNotFoundError):
                results[-1]["error_message"] = (
                    f"Attempt to describe a user credential that does not exist: {user}"
                )
            continue
        infos = [
            {"mechanism": NUMBERS[credential.mechanism], "iterations": credential.iterations}
            for credential in found
        ]
        results.append({"user": user, "credential_infos": infos})
    return {"results": results}


def alter_user_scram_credentials(exchange: Exchange) -> Message:
    """Handle AlterUserScramCredentials v0.

    The changes for each user are atomic. A listener without authentication rejects the request. Otherwise an
    anonymous local client could create a user that outlives this listener and is accepted by other listeners.
    """
    request = exchange.message
    if exchange.listener.security.authorizer is None:
        error = SecurityDisabledError(
            "cannot alter credentials because this listener has no users; use a listener that has users"
        )
        names = (change["name"] for change in (*request["deletions"], *request["upsertions"]))
        return {"results": [_outcome(user, error) for user in dict.fromkeys(names)]}
    upserted = [_credential(upsertion) for upsertion in request["upsertions"]]
    deleted = [(deletion["name"], _mechanism(deletion)) for deletion in request["deletions"]]
    errors = alter_credentials(exchange.cluster, upserted, deleted)
    return {"results": [_outcome(user, error) for user, error in errors.items()]}


def _mechanism(change: Message) -> str:
    """Return the mechanism's name. An unknown one gets a placeholder that later validation rejects."""
    return MECHANISMS.get(change["mechanism"], f"mechanism {change['mechanism']}")


def _credential(upsertion: Message) -> ScramCredential:
    mechanism, secret = _mechanism(upsertion), bytes(upsertion["salted_password"])
    keys = keys_of(secret, mechanism) if mechanism in HASHES else (b"", b"")
    return ScramCredential(
        upsertion["name"], mechanism, upsertion["iterations"], bytes(upsertion["salt"]), *keys
    )


def _outcome(user: str, error: StreamlogError | None) -> Message:
    return {
        "user": user,
        "error_code": 0 if error is None else error.code,
        "error_message": None if error is None else str(error),
    }
