"""The records of `__share_group_state`. Keys and values are msgpack arrays.

    key: [kind, group, name, partition, offset]      value
    SETTINGS                                         ShareSettings
    MEMBER       the id of an in-process member      ShareMember
    PARTITION    topic, partition                    SharePartition, with only its held spans
    SPAN         topic, partition, first offset      a Span that is waiting or dying

A value may gain fields with defaults at its end. Records of an unknown kind are ignored.
"""

from typing import Any, Final, NamedTuple

import msgspec

from streamlog.core.share.share_state import ShareMember, SharePartition, ShareSettings, ShareState, Span
from streamlog.errors import CorruptRecordError
from streamlog.record import TopicPartition

SETTINGS: Final = 0
MEMBER: Final = 1
PARTITION: Final = 2
SPAN: Final = 3

encode: Final = msgspec.msgpack.encode


class ShareKey(NamedTuple):
    kind: int
    group_id: str
    name: str = ""
    partition: int = 0
    offset: int = 0


def decode_key(key: bytes) -> ShareKey:
    decoded: ShareKey = _decode(key, ShareKey)
    return decoded


def _decode(data: bytes, kind: type) -> Any:
    try:
        return msgspec.msgpack.decode(data, type=kind)
    except (msgspec.DecodeError, UnicodeError) as error:
        raise CorruptRecordError(f"cannot decode a __share_group_state record: {error}") from error


def state_of(records: dict[bytes, bytes]) -> ShareState:
    """Build a group's state from the latest value of each of its keys."""
    settings, members, partitions = ShareSettings(), {}, {}
    spans: dict[TopicPartition, list[Span]] = {}
    for encoded, value in sorted(records.items()):
        key = decode_key(encoded)
        if key.kind == SETTINGS:
            settings = _decode(value, ShareSettings)
        elif key.kind == MEMBER:
            members[key.name] = _decode(value, ShareMember)
        elif key.kind == PARTITION:
            partitions[TopicPartition(key.name, key.partition)] = _decode(value, SharePartition)
        elif key.kind == SPAN:
            spans.setdefault(TopicPartition(key.name, key.partition), []).append(_decode(value, Span))
    for tp, partition in partitions.items():
        own = sorted(spans.get(tp, ()))
        partitions[tp] = msgspec.structs.replace(
            partition,
            waiting=tuple(span for span in own if not span.cause),
            dying=tuple(span for span in own if span.cause),
        )
    return ShareState(settings, members, partitions)
