"""Protobuf schemas. Each has its own descriptor pool, so versions of one message do not conflict."""

from base64 import b64encode
from typing import Any, Final

from google.protobuf.descriptor_pool import DescriptorPool

from streamlog.errors.schemas import InvalidSchemaError
from streamlog.schemas.formats.parsed import Dependencies, Parsed
from streamlog.schemas.formats.protobuf_evolution import file_problems
from streamlog.schemas.formats.protobuf_files import File, imported, invalid, registered_file_of, remember
from streamlog.schemas.formats.protobuf_text import printed
from streamlog.schemas.formats.protobuf_values import MessageCodec

FILE_NAME: Final = "default"
"""The name of a registered file, which has none of its own. Confluent's clients use the same."""


class ProtobufSchema(Parsed):
    """A Protobuf file, given as text or as a base64 descriptor."""

    type = "PROTOBUF"

    def __init__(self, text: str, dependencies: Dependencies) -> None:
        known: dict[str, File] = {}
        for name, other in dependencies:
            known.setdefault(name, registered_file_of(name, other, known)[0])
        (file, self._problem), pool = registered_file_of(FILE_NAME, text, known), DescriptorPool()
        try:
            for descriptor in (*imported(file.dependency, known, {}).values(), file):
                pool.AddSerializedFile(descriptor.SerializeToString())
            self.file = pool.FindFileByName(FILE_NAME)
            self._proto = File.FromString(self.file.serialized_pb)  # its type names are fully qualified
            self.text = printed(self._proto, pool)
        except (TypeError, KeyError, ValueError) as error:
            raise invalid(str(error).rpartition("descriptor pool: ")[2]) from None
        remember(self.text, self._proto)
        messages = self._proto.message_type
        self.has_several_messages = len(messages) > 1 or any(message.nested_type for message in messages)
        self._codecs: dict[tuple[int, ...], MessageCodec] = {}

    def validate(self) -> None:
        if self._problem:
            raise InvalidSchemaError(self._problem)

    @property
    def serialized(self) -> str:
        """The file's descriptor in base64."""
        return b64encode(self._proto.SerializeToString()).decode()

    def problems(self, writer: ProtobufSchema) -> list[str]:
        return list(file_problems(self.file, writer.file))

    def codec(self, indexes: tuple[int, ...] = ()) -> MessageCodec:
        if indexes not in self._codecs:
            self._codecs[indexes] = MessageCodec(self._message(indexes or (0,)))
        return self._codecs[indexes]

    def _message(self, indexes: tuple[int, ...]) -> Any:
        messages: Any = self._proto.message_type
        names = [self._proto.package] if self._proto.package else []
        for index in indexes:
            if index < len(messages) and messages[index].options.map_entry:
                messages = [
                    message for message in messages if not message.options.map_entry
                ]  # Java does not count those
            if index >= len(messages):
                raise ValueError(f"the schema has no message at the indexes {list(indexes)}")
            names.append(messages[index].name)
            messages = messages[index].nested_type
        return self.file.pool.FindMessageTypeByName(".".join(names))

    def indexes_of(self, name: str) -> tuple[int, ...] | None:
        """Return the position of a message, given its name with or without the package, or None."""
        messages: Any = self._proto.message_type
        indexes = []
        for part in name.removeprefix(f"{self._proto.package}.").split("."):
            names = [message.name for message in messages]
            if part not in names:
                return None
            indexes.append(names.index(part))
            messages = messages[indexes[-1]].nested_type
        return tuple(indexes)
