"""The metadata log's values and records for ACLs, client quotas and SCRAM credentials.

`cluster_image` applies these records. `acls`, `client_quotas` and `scram_credentials` create them. To keep
stored data readable, add new fields only at the end and with a default.
"""

from collections.abc import Sequence

import msgspec


class Acl(msgspec.Struct, frozen=True, gc=False, array_like=True, order=True):
    """A rule that allows or denies an operation on a resource. The numbers are Kafka's codes (see `acls`)."""

    resource_type: int
    name: str
    pattern_type: int
    principal: str
    host: str
    operation: int
    permission: int


class AclsChanged(msgspec.Struct, frozen=True, tag="acls", array_like=True):
    """A record of created and deleted ACLs."""

    created: list[Acl]
    deleted: list[Acl] = []


class ClientQuotas(msgspec.Struct, frozen=True, array_like=True):
    """The per-broker limits for a user, a client id or a combination of both."""

    user: str | None
    """The user. None means any user, and "" is the default for users without their own quotas."""
    client_id: str | None
    """The client id. None and "" have the same meaning as for `user`."""
    limits: dict[str, float]
    """The limits by their Kafka names, which are listed in `client_quotas`."""


class ClientQuotasChanged(msgspec.Struct, frozen=True, tag="quotas", array_like=True):
    """A record that replaces all limits of each listed entity. An entity without limits is removed."""

    changed: list[ClientQuotas]


class ScramCredential(msgspec.Struct, frozen=True, array_like=True):
    """The data used to verify a user's SCRAM proofs.

    It does not contain the password, but an attacker who obtains it can test password guesses offline.
    """

    user: str
    mechanism: str
    """SCRAM-SHA-256 or SCRAM-SHA-512."""
    iterations: int
    salt: bytes
    stored_key: bytes
    server_key: bytes

    def __repr__(self) -> str:
        return f"<{self.mechanism} of {self.user}, {self.iterations} iterations>"


class ScramCredentialsChanged(msgspec.Struct, frozen=True, tag="scram", array_like=True):
    """A record of added, replaced and deleted credentials. Each user has one per mechanism."""

    upserted: list[ScramCredential]
    deleted: list[tuple[str, str]] = []
    """(user, mechanism) pairs."""


def fold_quotas(
    changed: Sequence[ClientQuotas], former: dict[tuple[str | None, str | None], dict[str, float]]
) -> dict[tuple[str | None, str | None], dict[str, float]]:
    """Return the updated quotas by (user, client id), as a new dict so that readers are not affected."""
    after = former | {(quota.user, quota.client_id): quota.limits for quota in changed}
    return {entity: limits for entity, limits in after.items() if limits}


def fold_credentials(
    change: ScramCredentialsChanged, former: dict[tuple[str, str], ScramCredential]
) -> dict[tuple[str, str], ScramCredential]:
    """Return the updated credentials by (user, mechanism), as a new dict so that readers are not affected."""
    after = former | {(credential.user, credential.mechanism): credential for credential in change.upserted}
    for key in change.deleted:
        after.pop(key, None)
    return after
