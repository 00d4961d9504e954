"""Bind a class's serde to its topic, so that it reads the records of the topic's other writers correctly.

written by                              is read
a dataclass, before it joined a union   as that member of the union
another member of the stored union      never; the error's cause is an `OtherMemberError`
an import, before the declaration       as if it had been imported afterwards
"""

from collections.abc import Callable, Sequence
from functools import cache
from typing import Any, Final, Literal, TypedDict, get_args, get_origin

import msgspec

from streamlog.client import serde
from streamlog.client.cluster_core import runtime_of, without_handle
from streamlog.client.declarations.descriptions import descriptions_of
from streamlog.client.declared_formats import encoding_of
from streamlog.errors import ClosedError, StreamlogError, UnknownTopicOrPartitionError
from streamlog.files.column_types import HEADER
from streamlog.files.imported_rows import ImportedRows
from streamlog.runtime.nonblocking import check_may_block
from streamlog.values.class_fields import fields_of_class, has_fields
from streamlog.values.dataclass_unions import TAG
from streamlog.values.descriptions import Description, merged
from streamlog.values.foreign_types import union_members
lazy from streamlog.client.handles import Formats
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.record import Headers
lazy from streamlog.values.descriptions import Encoding

REFRESH_MS: Final = 1_000
"""The time for which a tag that is in no stored union counts as ordinary data, without another check."""
UNKNOWN_TAGS_MAX: Final = 16
"""The number of such tags in that time, above which their field is taken for ordinary data too."""


class OtherMemberError(ValueError):
    """A record belongs to a member of its topic's union that the reader does not have."""


def other_member(error: BaseException | None) -> bool:
    """Return whether an error was caused by an `OtherMemberError`."""
    return error is not None and (isinstance(error, OtherMemberError) or other_member(error.__cause__))


def bound_formats(cluster: ClusterClients, topic: str, formats: Formats, stored: Encoding | None) -> Formats:
    """Return the formats of a handle. `stored` is the topic's merged description of its values."""
    codec = formats.value
    if stored is not None and stored.dataclass in stored.members:
        codec = serde.with_untagged(codec, stored.dataclass)
    if not isinstance(codec, serde.TypedSerde) or codec.of_type is None:
        return formats
    cluster = without_handle(cluster)
    encoding = encoding_of(codec)
    members = _Members(cluster, topic, codec, encoding, stored)
    decode = members.guarded_decoder()
    has_import = cache(lambda: any(description.location for description in _descriptions(cluster, topic)))

    def for_batch(values: Sequence[bytes | None], headers: Sequence[Headers]) -> serde.Serde[Any] | None:
        if any(name == HEADER for own in filter(None, headers) for name, _ in own):
            return None
        return serde.Serde(codec.serialize, decode) if members.may_be_among(values) else codec

    own: dict[str, Any] = {
        "for_batch": for_batch,
        "deserialize": decode,
        "imported": ImportedRows(topic, encoding, decode, has_import),
    }
    return formats._replace(value=serde.DeclaredSerde(**(msgspec.structs.asdict(codec) | own)))


def _descriptions(cluster: ClusterClients, topic: str) -> list[Description]:
    """Read a topic's descriptions while one of its records is being decoded."""
    check_may_block()
    try:
        return descriptions_of(cluster, topic)
    except (
        ClosedError,
        UnknownTopicOrPartitionError,
    ):  # the handle is used with another cluster, as in a test
        return []
    except StreamlogError as error:
        error.facts["is_state"] = True  # the record is not at fault, so no error policy may skip it
        raise


class _Members:
    """The members of a topic's stored union, which may be declared long after this reader has started."""

    def __init__(
        self,
        cluster: ClusterClients,
        topic: str,
        codec: serde.TypedSerde[Any],
        encoding: Encoding,
        stored: Encoding | None,
    ) -> None:
        self._cluster = cluster
        self._topic = topic
        self._codec = codec
        self._stored = stored
        self._clock = runtime_of(cluster).clock
        self._tags = _own_tags(codec, encoding)
        library = getattr(msgspec, codec.format)
        self._mark = library.encode(TAG)
        # A class that has the tag among its fields rejects the other members by itself.
        self._ignores_tag = TAG in self._tags and all(field.name != TAG for field in encoding.shape.fields)
        tags = TypedDict("tags", dict.fromkeys(self._tags, Any), total=False)  # type: ignore[misc]
        self._read_tags = library.Decoder(tags).decode
        self._unknown: set[tuple[str, str]] = set()
        self._expiry_ms = 0

    def guarded_decoder(self) -> Callable[[bytes], Any]:
        """Return the serde's decoder, which raises `OtherMemberError` for a record of another member."""
        decode = self._codec.deserialize
        check = self._check
        mark = self._mark
        ignores_tag = self._ignores_tag

        def guarded(data: bytes) -> Any:
            if ignores_tag and data.find(mark) >= 0:
                check(data)
            try:
                return decode(data)
            except ValueError:
                check(data)
                raise

        return guarded if self._tags else decode

    def may_be_among(self, values: Sequence[bytes | None]) -> bool:
        """Return whether the serde's own decoder could take one of these values for the wrong member."""
        data = b"".join(filter(None, values)) if self._ignores_tag else b""
        return self._mark[:-1] in data and self._mark in data  # a final quote makes a search of JSON slow

    def _check(self, data: bytes) -> None:
        try:
            row = self._read_tags(data)
        except ValueError:
            return
        for field, own in self._tags.items():
            if field in row and (tag := str(row[field])) not in own and self._is_member(field, tag):
                raise OtherMemberError(
                    f"its {field} is {tag!r}, not {' or '.join(own)}; topic {self._topic!r} is also declared with "
                    "a union that has this class, so update this reader"
                )

    def _is_member(self, field: str, tag: str) -> bool:
        """Return whether a tag shares the stored union with one of the reader's classes."""
        if self._stored is None or tag not in self._stored.members:
            if (now_ms := self._clock.monotonic_ms()) >= self._expiry_ms:
                self._unknown = set()
                self._expiry_ms = now_ms + REFRESH_MS
            if (field, tag) not in self._unknown and len(self._unknown) < UNKNOWN_TAGS_MAX:
                if descriptions := _descriptions(self._cluster, self._topic):
                    self._stored = merged(
                        [description for description in descriptions if description.is_declared]
                        or descriptions
                    ).value
                self._unknown.add((field, tag))
        stored = self._stored
        members = stored.members if stored is not None and stored.tag == field else {}
        return tag in members and any(own in members for own in self._tags[field])


def _own_tags(codec: serde.TypedSerde[Any], encoding: Encoding) -> dict[str, list[str]]:
    """Return the fields that a union could identify a serde's classes by, with their values for these classes."""
    classes = union_members(codec.of_type)
    if encoding.tag:
        return {encoding.tag: list(encoding.members)}
    if len(classes) != 1 or not has_fields(classes[0]):
        return {}
    tags = {TAG: [classes[0].__name__]}
    try:
        fields = fields_of_class(classes[0])
    except NameError:
        return tags
    for field in fields:
        if get_origin(field.annotation) is Literal:
            tags[field.name] = [str(getattr(tag, "value", tag)) for tag in get_args(field.annotation)]
    return tags
