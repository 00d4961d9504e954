"""Handlers for DescribeClientQuotas and AlterClientQuotas (KIP-546).

On the wire, a quota entity is {"user": name, "client-id": name}. A null name means the default, which applies
to every name that has no quota of its own.
"""

from collections.abc import Iterable
from typing import Final

from streamlog.cluster.remote_clients.client_quotas import Alteration
from streamlog.cluster.remote_clients.client_quotas import alter_client_quotas as alter
from streamlog.errors import InvalidRequestError, StreamlogError, UnsupportedVersionError
from streamlog.wire.protocol.codec import Message
lazy from streamlog.wire.handlers.exchange import Exchange

TYPES: Final = ("user", "client-id")
EXACT: Final = 0
DEFAULT: Final = 1
SPECIFIED: Final = 2


def describe_client_quotas(exchange: Exchange) -> Message:
    """Handle DescribeClientQuotas v0-1.

    Returns the entities that match every filter component. `strict` excludes those with further components.

    Versions: v1 is flexible.
    """
    request = exchange.message
    try:
        wanted = _filter(request["components"])
    except StreamlogError as error:
        return {"error_code": error.code, "error_message": str(error), "entries": None}
    entries = []
    for names, limits in exchange.cluster.metadata.image.client_quotas.items():
        entity = {kind: name for kind, name in zip(TYPES, names, strict=True) if name is not None}
        fits = all(kind in entity and name in (None, entity[kind]) for kind, name in wanted.items())
        if fits and not (request["strict"] and len(entity) > len(wanted)):
            entries.append(
                {
                    "entity": [
                        {"entity_type": kind, "entity_name": name or None} for kind, name in entity.items()
                    ],
                    "values": [{"key": key, "value": value} for key, value in limits.items()],
                }
            )
    return {"entries": entries}


def _filter(components: Iterable[Message]) -> dict[str, str | None]:
    """Map each entity type in a filter to a name, to "" for the default or to None for any name.

    Raises InvalidRequestError or UnsupportedVersionError.
    """
    wanted: dict[str, str | None] = {}
    for component in components:
        kind, match_type, match = component["entity_type"], component["match_type"], component["match"]
        if kind in wanted:
            raise InvalidRequestError(f"duplicate entity type {kind!r} in the filter")
        if kind not in TYPES:
            raise UnsupportedVersionError(f"unsupported entity type {kind!r}: expected {' or '.join(TYPES)}")
        if match_type not in (EXACT, DEFAULT, SPECIFIED) or bool(match) != (match_type == EXACT):
            raise InvalidRequestError(f"invalid combination of match type {match_type} and name {match!r}")
        wanted[kind] = {EXACT: match, DEFAULT: ""}.get(match_type)
    return wanted


def alter_client_quotas(exchange: Exchange) -> Message:
    """Handle AlterClientQuotas v0-1. Each entry succeeds or fails separately. v1 is flexible."""
    request = exchange.message
    entries = request["entries"]
    alterations: list[Alteration] = []
    errors: list[StreamlogError | None] = []
    for entry in entries:
        try:
            alterations.append(_alteration(entry))
            errors.append(None)
        except InvalidRequestError as error:
            errors.append(error)
    results = iter(alter(exchange.cluster, alterations, validate_only=request["validate_only"]))
    return {
        "entries": [
            _outcome(entry, next(results) if error is None else error)
            for entry, error in zip(entries, errors, strict=True)
        ]
    }


def _alteration(entry: Message) -> Alteration:
    """Parse one entry of the request. Raise InvalidRequestError if it is invalid."""
    names: dict[str, str] = {}
    for entity in entry["entity"]:
        kind, name = entity["entity_type"], entity["entity_name"]
        if kind not in TYPES or kind in names:
            raise InvalidRequestError(
                f"invalid or duplicate entity type {kind!r}: expected {', '.join(TYPES)} or both, each at most once"
            )
        if name == "":
            raise InvalidRequestError(f"the {kind} name must not be empty; use null to set the default quota")
        names[kind] = name or ""
    changes: dict[str, float | None] = {}
    for change in entry["ops"]:
        if change["key"] in changes:
            raise InvalidRequestError(f"duplicate quota key {change['key']}")
        changes[change["key"]] = None if change["remove"] else change["value"]
    return Alteration(names.get("user"), names.get("client-id"), changes)


def _outcome(entry: Message, error: StreamlogError | None) -> Message:
    return {
        "error_code": 0 if error is None else error.code,
        "error_message": None if error is None else str(error),
        "entity": entry["entity"],
    }
