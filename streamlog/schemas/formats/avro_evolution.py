"""Check whether one Avro schema can read the data of another.

Apache's `avro` package decides. Its messages identify fields by position and stop at a union, so this module
follows the incompatible parts down to their cause, and names the field and the rule.
"""

from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any, Final

from avro.compatibility import (
    ReaderWriterCompatibilityChecker,
    SchemaCompatibilityResult,
    SchemaCompatibilityType,
    lookup_writer_field,
    schema_name_equals,
)

from streamlog.schemas.formats.avro_names import CHILD, Named
from streamlog.schemas.formats.parsed import at

_NAMED: Final = ("record", "enum", "fixed")


def linked(root: Any, named: Named) -> Any:
    """Convert a flat schema to objects with the attributes that Apache's checker reads.

    Apache's own parser needs quadratic time in the number of fields.
    """
    types = {
        name: SimpleNamespace(
            type=definition["type"],
            name=name.rpartition(".")[2],
            fullname=name,
            props=definition,
            size=definition.get("size"),
            symbols=dict.fromkeys(definition["symbols"] if definition["type"] == "enum" else ()),
        )
        for name, definition in named.items()
    }

    def link(node: Any) -> Any:
        if isinstance(node, list):
            return SimpleNamespace(type="union", schemas=list(map(link, node)))
        if isinstance(node, str):
            return types.get(node) or SimpleNamespace(type=node)
        child = CHILD.get(node["type"])
        return SimpleNamespace(type=node["type"], **({child: link(node[child])} if child else {}))

    for record in (found for found in types.values() if found.type == "record"):
        record.fields = [
            SimpleNamespace(
                name=field["name"], type=link(field["type"]), has_default="default" in field, props=field
            )
            for field in record.props["fields"]
        ]
        record.fields_dict = {field.name: field for field in record.fields}
    return link(root)


def problems(reader: Any, writer: Any) -> list[str]:
    """Return the reasons why `reader` cannot read data written with `writer`, which come from `linked`."""
    explainer = _Explainer()
    result = explainer.verdict(reader, writer)
    if result.compatibility is SchemaCompatibilityType.compatible:
        return []
    return (
        list(explainer.causes(reader, writer, "")) or sorted(result.messages) or ["the schemas do not match"]
    )


class _Checker(ReaderWriterCompatibilityChecker):
    """Apache's checker in linear time: it indexes unions, and stops at a record's first incompatible field."""

    def __init__(self) -> None:
        initialize: Any = super().__init__
        initialize()
        self._branches: dict[int, dict[str, list[Any]]] = {}

    def calculate_compatibility(
        self, reader: Any, writer: Any, location: list[str]
    ) -> SchemaCompatibilityResult:
        if reader.type == "union" and writer.type in _NAMED:
            reader = SimpleNamespace(type="union", schemas=self.branches_for(reader, writer))
        return super().calculate_compatibility(reader, writer, location)

    def check_reader_writer_record_fields(
        self, reader: Any, writer: Any, location: list[str]
    ) -> SchemaCompatibilityResult:
        for field in reader.fields:
            part: Any = SimpleNamespace(fields=[field])
            result = super().check_reader_writer_record_fields(part, writer, location)
            if result.compatibility is not SchemaCompatibilityType.compatible:
                return result
        return SchemaCompatibilityResult(SchemaCompatibilityType.compatible)

    def branches_for(self, union: Any, writer: Any) -> list[Any]:
        """Return the branches of a union whose name or alias is that of a named type."""
        if id(union) not in self._branches:
            index = self._branches[id(union)] = {}
            for branch in union.schemas:
                for name in (branch.name, *branch.props.get("aliases", ())) if branch.type in _NAMED else ():
                    index.setdefault(name, []).append(branch)
        index = self._branches[id(union)]
        return [*index.get(writer.name, ()), *index.get(writer.fullname, ())]


class _Explainer:
    def __init__(self) -> None:
        self._checker = _Checker()
        self.verdict = self._checker.get_compatibility
        self._seen: set[tuple[int, int]] = set()

    def causes(self, reader: Any, writer: Any, path: str) -> Iterator[str]:
        pair = id(reader), id(writer)
        if (
            pair in self._seen
            or self.verdict(reader, writer).compatibility is SchemaCompatibilityType.compatible
        ):
            return
        self._seen.add(pair)
        if writer.type == "union":
            for branch in writer.schemas:
                yield from self.causes(reader, branch, path)
        elif reader.type == "union":
            branches = self._checker.branches_for(reader, writer) if writer.type in _NAMED else reader.schemas
            same = [branch for branch in branches if _name(branch) == _name(writer)]
            if same:
                yield from self.causes(same[0], writer, path)
            else:
                yield f"{at(path)} is written as {_name(writer)}, which the union lacks (MISSING_UNION_BRANCH)"
        elif reader.type != writer.type:
            yield f"{at(path)} is written as {_name(writer)} and cannot be read as {_name(reader)} (TYPE_MISMATCH)"
        elif reader.type == "array":
            yield from self.causes(reader.items, writer.items, f"{path}[]")
        elif reader.type == "map":
            yield from self.causes(reader.values, writer.values, f"{path}[]")
        else:
            yield from self._of_named(reader, writer, path)

    def _of_named(self, reader: Any, writer: Any, path: str) -> Iterator[str]:
        if not schema_name_equals(reader, writer):
            yield (
                f"{at(path)} is written as {writer.fullname}, which is neither the name nor an alias of "
                f"{reader.fullname} (NAME_MISMATCH)"
            )
        if reader.type == "fixed" and reader.size != writer.size:
            yield f"{at(path)} is written with {writer.size} bytes, not {reader.size} (FIXED_SIZE_MISMATCH)"
        if reader.type == "enum" and not reader.props.get("default"):
            missing = [symbol for symbol in writer.symbols if symbol not in reader.symbols]
            if missing:
                yield (
                    f"{at(path)} can be {', '.join(missing):.200}, which the enum lacks, and the enum has no "
                    "default (MISSING_ENUM_SYMBOLS)"
                )
        for field in reader.fields if reader.type == "record" else ():
            written, inner = lookup_writer_field(writer, field), f"{path}.{field.name}"
            if written is not None:
                yield from self.causes(field.type, written.type, inner)
            elif not field.has_default:
                yield f"{at(inner)} is not in the data and has no default (READER_FIELD_MISSING_DEFAULT_VALUE)"


def _name(schema: Any) -> str:
    return f"{schema.type} {schema.name}" if schema.type in _NAMED else str(schema.type)
