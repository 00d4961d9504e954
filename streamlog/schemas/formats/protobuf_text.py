"""Print a Protobuf file descriptor as `.proto` text, which is the form that the registry stores.

Invariants:
 1. Compiling the text gives the descriptor back, apart from its name and comments.
 2. Nested messages keep their order, including those that maps and groups generate, because records identify
    their message by its position.
"""

import re
from collections.abc import Iterator, Sequence
from io import StringIO
from typing import Any, Final

from google.protobuf import descriptor_pb2, message_factory, text_encoding, text_format

_Field: Final = descriptor_pb2.FieldDescriptorProto
_NUMBER_MAX: Final = 536_870_911
_ENUM_MAX: Final = 2**31 - 1
type Lines = Iterator[str]


def printed(file: descriptor_pb2.FileDescriptorProto, pool: Any) -> str:
    """Return the text of a file whose type names are fully qualified. `pool` defines its custom options."""
    return "\n".join(_Printer(file, pool).lines()) + "\n"


def _quoted(text: str) -> str:
    return f'"{text_encoding.CEscape(text.encode(), False)}"'


def _block(head: str, body: Lines) -> Lines:
    yield f"{head} {{"
    yield from (f"  {line}" for line in body)
    yield "}"


def _range(first: int, last: int, highest: int) -> str:
    return str(first) if first == last else f"{first} to {'max' if last >= highest else last}"


class _Printer:
    def __init__(self, file: descriptor_pb2.FileDescriptorProto, pool: Any) -> None:
        self._file, self._pool = file, pool
        self._syntax = file.syntax or "proto2"

    def lines(self) -> Lines:
        file = self._file
        if self._syntax == "editions":
            yield f'edition = "{descriptor_pb2.Edition.Name(file.edition).removeprefix("EDITION_")}";'
        else:
            yield f'syntax = "{self._syntax}";'
        if file.package:
            yield f"package {file.package};"
        kinds = dict.fromkeys(file.public_dependency, "public ") | dict.fromkeys(
            file.weak_dependency, "weak "
        )
        imports = [
            f"import {kinds.get(index, '')}{_quoted(name)};" for index, name in enumerate(file.dependency)
        ]
        scope = f".{file.package}" if file.package else ""
        sections = [
            imports,
            list(self._option_statements(file.options)),
            *([*lines] for lines in self._members(scope, file.message_type, (), file.extension, ())),
            *([*self._enum(enum)] for enum in file.enum_type),
            *([*_block(f"service {service.name}", self._service(service))] for service in file.service),
        ]
        for section in filter(None, sections):
            yield ""
            yield from section

    # -- options -----------------------------------------------------------------------------------------

    def _options(self, options: Any, prefix: str = "") -> Lines:
        if not prefix:
            try:  # only a class from the schema's own pool knows the custom options
                kind = self._pool.FindMessageTypeByName(options.DESCRIPTOR.full_name)
                options = message_factory.GetMessageClass(kind).FromString(options.SerializeToString())
            except KeyError:
                pass
        for field, given in options.ListFields():
            name = prefix + (f"({field.full_name})" if field.is_extension else field.name)
            if name in ("map_entry", "uninterpreted_option"):
                continue
            if name.startswith("features") and field.message_type is not None:
                yield from self._options(given, f"{name}.")
                continue
            is_repeated = hasattr(given, "extend") and not hasattr(given, "ListFields")
            for value in given if is_repeated else [given]:
                text: Any = StringIO()
                text_format.PrintFieldValue(field, value, text, as_one_line=True, as_utf8=False)
                yield f"{name} = {text.getvalue().strip()}"

    def _option_statements(self, options: Any) -> Lines:
        return (f"option {option};" for option in self._options(options))

    def _brackets(self, options: Any, *others: str) -> str:
        listed = [*others, *self._options(options)]
        return f" [{', '.join(listed)}]" if listed else ""

    # -- messages ----------------------------------------------------------------------------------------

    def _message(self, scope: str, message: Any) -> Lines:
        yield from self._option_statements(message.options)
        for lines in self._members(
            scope, message.nested_type, message.field, message.extension, message.oneof_decl
        ):
            yield from lines
        for enum in message.enum_type:
            yield from self._enum(enum)
        for extensions in message.extension_range:
            numbers = _range(extensions.start, extensions.end - 1, _NUMBER_MAX)
            yield f"extensions {numbers}{self._brackets(extensions.options)};"
        yield from self._reserved(
            message,
            [_range(reserved.start, reserved.end - 1, _NUMBER_MAX) for reserved in message.reserved_range],
        )

    def _members(
        self,
        scope: str,
        messages: Sequence[Any],
        fields: Sequence[Any],
        extensions: Sequence[Any],
        oneofs: Sequence[Any],
    ) -> Iterator[Lines]:
        """Yield the fields, extensions and messages of a scope, each message before any later generated one."""
        positions = {f"{scope}.{message.name}": index for index, message in enumerate(messages)}
        generated = {
            field.type_name: messages[positions[field.type_name]]
            for field in (*fields, *extensions)
            if field.type_name in positions
            and (field.type == _Field.TYPE_GROUP or messages[positions[field.type_name]].options.map_entry)
            and (field.type != _Field.TYPE_GROUP or self._syntax == "proto2")
        }
        waiting = [name for name in positions if name not in generated]

        def declared_before(some: Sequence[Any] | None) -> Iterator[Lines]:
            own = [positions[field.type_name] for field in some or () if field.type_name in generated]
            limit = len(messages) if some is None else min(own, default=0)
            while waiting and positions[waiting[0]] < limit:
                name = waiting.pop(0)
                message = messages[positions[name]]
                yield _block(f"message {message.name}", self._message(name, message))

        def lines_of(some: Sequence[Any]) -> Lines:
            return (line for field in some for line in self._field(field, generated.get(field.type_name)))

        groups: dict[tuple[str, int], list[Any]] = {}
        for field in fields:
            is_in_oneof = field.HasField("oneof_index") and not field.proto3_optional
            groups.setdefault(
                ("oneof", field.oneof_index) if is_in_oneof else ("field", field.number), []
            ).append(field)
        for (kind, number), some in groups.items():
            yield from declared_before(some)
            if kind == "oneof":
                body = iter([*self._option_statements(oneofs[number].options), *lines_of(some)])
                yield _block(f"oneof {oneofs[number].name}", body)
            else:
                yield lines_of(some)
        for extension in extensions:
            yield from declared_before([extension])
            yield _block(f"extend {extension.extendee}", lines_of([extension]))
        yield from declared_before(None)

    def _field(self, field: Any, generated: Any) -> Lines:
        others = []
        if field.HasField("default_value"):
            default = field.default_value
            quoted = {_Field.TYPE_STRING: _quoted(default), _Field.TYPE_BYTES: f'"{default}"'}
            others.append(f"default = {quoted.get(field.type, default)}")
        usual = re.sub("_+(.?)", lambda found: found[1].upper(), field.name)
        if field.json_name not in ("", usual) and not field.extendee:
            others.append(f"json_name = {_quoted(field.json_name)}")
        tail = f" = {field.number}{self._brackets(field.options, *others)}"
        if generated is None:
            yield f"{self._label(field)}{_type(field)} {field.name}{tail};"
        elif generated.options.map_entry:
            key, value = generated.field
            yield f"map<{_type(key)}, {_type(value)}> {field.name}{tail};"
        else:
            head = f"{self._label(field)}group {generated.name}{tail}"
            yield from _block(head, self._message(field.type_name, generated))

    def _label(self, field: Any) -> str:
        if field.label == _Field.LABEL_REPEATED:
            return "repeated "
        if self._syntax == "proto2" and not field.HasField("oneof_index"):
            return "required " if field.label == _Field.LABEL_REQUIRED else "optional "
        return "optional " if field.proto3_optional else ""

    def _reserved(self, owner: Any, ranges: list[str]) -> Lines:
        names = [name if self._syntax == "editions" else _quoted(name) for name in owner.reserved_name]
        return (f"reserved {', '.join(listed)};" for listed in (ranges, names) if listed)

    # -- enums and services ------------------------------------------------------------------------------

    def _enum(self, enum: Any) -> Lines:
        body = [
            *self._option_statements(enum.options),
            *(f"{value.name} = {value.number}{self._brackets(value.options)};" for value in enum.value),
            *self._reserved(
                enum, [_range(reserved.start, reserved.end, _ENUM_MAX) for reserved in enum.reserved_range]
            ),
        ]
        return _block(f"enum {enum.name}", iter(body))

    def _service(self, service: Any) -> Lines:
        yield from self._option_statements(service.options)
        for method in service.method:
            request = "stream " * method.client_streaming + method.input_type
            response = "stream " * method.server_streaming + method.output_type
            head = f"rpc {method.name}({request}) returns ({response})"
            options = list(self._option_statements(method.options))
            yield from _block(head, iter(options)) if options else [f"{head};"]


def _type(field: Any) -> str:
    name: str = field.type_name or _Field.Type.Name(field.type).removeprefix("TYPE_").lower()
    return name
