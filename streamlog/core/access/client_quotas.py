"""Client quotas: validate them, and find the one that applies to a client (sans-I/O).

Quotas are set for an entity, which is a (user, client id) pair. In either position, "" sets the default for
names that have no entry of their own, and None leaves the user or client id unspecified. The first entity
that matches the client and has the requested limit applies. For user alice with client id etl, the order is:

    user    client id    the limit is shared by
    alice   etl          clients with the same user and client id
    alice   ""           clients with the same user and client id
    alice   None         all clients of the user
    ""      etl          clients with the same user and client id
    ""      ""           clients with the same user and client id
    ""      None         all clients of the user
    None    etl          all clients with the client id
    None    ""           all clients with the client id

Quotas are stored in the cluster image, and the controller changes them with `ClientQuotasChanged` records.
`throttling` enforces them.

Sources: KIP-13, KIP-55 (users), KIP-124 (requests), KIP-546; Kafka ClientQuotaManager,
ClientQuotaControlManager.
Not implemented: controller_mutation_rate (KIP-599), connection_creation_rate (KIP-612).
"""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from streamlog.core.cluster.access_records import ClientQuotas, ClientQuotasChanged
from streamlog.core.cluster.cluster_image import ClusterImage
from streamlog.core.kafka_types import is_storable
from streamlog.errors import InvalidRequestError, StreamlogError

PRODUCER_BYTE_RATE: Final = "producer_byte_rate"
CONSUMER_BYTE_RATE: Final = "consumer_byte_rate"
REQUEST_PERCENTAGE: Final = "request_percentage"
LIMITS: Final = (PRODUCER_BYTE_RATE, CONSUMER_BYTE_RATE, REQUEST_PERCENTAGE)
"""The quota names. The first two are in bytes per second, and the last is a percentage of processing time."""
LIMIT_MAX: Final = (1 << 63) - 1
DEFAULT: Final = ""

type Quotas = Mapping[tuple[str | None, str | None], Mapping[str, float]]
"""The limits for each (user, client id), as stored in the cluster image."""


class Quota(NamedTuple):
    """A client's effective limit, and the user and client id that share it. "" means any."""

    limit: float
    user: str
    client_id: str


class Alteration(NamedTuple):
    """A change to one entity's limits. None removes a limit, and limits that are not named are kept."""

    user: str | None
    client_id: str | None
    changes: Mapping[str, float | None]


def find_quota(quotas: Quotas, limit: str, user: str, client_id: str) -> Quota | None:
    """Return the quota that applies to a user and client id, or None if there is none."""
    for of_user in (user, DEFAULT, None):
        for of_client in (client_id, DEFAULT, None):
            limits = quotas.get((of_user, of_client))
            if limits is not None and limit in limits:
                return Quota(
                    limits[limit],
                    "" if of_user is None else user,
                    "" if of_client is None else client_id,
                )
    return None


def decide_alter(
    image: ClusterImage, alterations: Sequence[Alteration]
) -> tuple[list[ClientQuotasChanged], list[StreamlogError | None]]:
    """Return the record for the changed quotas, if any, and an error or None for each alteration."""
    errors: list[StreamlogError | None] = []
    changed: list[ClientQuotas] = []
    seen: set[tuple[str | None, str | None]] = set()
    for user, client_id, changes in alterations:
        try:
            if (user, client_id) in seen:
                raise InvalidRequestError("the same quota entity appears more than once in the request")
            seen.add((user, client_id))
            check_alteration(user, client_id, changes)
        except InvalidRequestError as error:
            errors.append(error)
            continue
        errors.append(None)
        former = image.client_quotas.get((user, client_id), {})
        after = {name: float(value) for name, value in {**former, **changes}.items() if value is not None}
        if after != former:
            changed.append(ClientQuotas(user, client_id, after))
    return [ClientQuotasChanged(changed)] if changed else [], errors


def check_alteration(user: str | None, client_id: str | None, changes: Mapping[str, float | None]) -> None:
    """Raise InvalidRequestError if the alteration is invalid."""
    if user is None and client_id is None:
        raise InvalidRequestError(
            'a quota requires a user, a client id or both; use "" to set the default for users or clients '
            "without their own quota"
        )
    for name in (user, client_id):
        if name is not None and not (isinstance(name, str) and is_storable(name)):
            raise InvalidRequestError(f"invalid user name or client id {name!r}")
    for name, value in changes.items():
        if name not in LIMITS:
            raise InvalidRequestError(f"unknown quota {name!r}; valid quotas: {', '.join(LIMITS)}")
        if value is None:
            continue
        if isinstance(value, bool) or not isinstance(value, (int, float)) or not 0 < value <= LIMIT_MAX:
            raise InvalidRequestError(
                f"invalid {name}={value!r}: expected a number above 0 and below 2^63, or None to remove the quota"
            )
        if name != REQUEST_PERCENTAGE and value != int(value):
            raise InvalidRequestError(
                f"invalid {name}={value}: expected an integer number of bytes per second"
            )
