"""Check whether one JSON Schema accepts everything that another does, by Confluent's strict rules.

In general that question is too hard to answer, so each keyword has a rule. A change to a keyword without a
rule, such as `if` or `contains`, is rejected unless it removes the keyword. Two rules are more lenient than
validation, as in Confluent's registry: a property that has a default may become required, and the branches of
`oneOf` are assumed not to overlap.

Source: the behavior of Confluent Schema Registry's JSON Schema provider.
"""

import re
from collections.abc import Iterator
from fractions import Fraction
from typing import Any, Final

import regex

from streamlog.errors.schemas import InvalidSchemaError
from streamlog.schemas.formats.parsed import at, dumped

Node = dict[str, Any]
type Pair = tuple[tuple[int, ...], tuple[int, ...]]

_TYPES: Final = frozenset({"null", "boolean", "string", "integer", "number", "array", "object"})
_NUMBERS: Final = frozenset({"integer", "number"})
_LIMITS: Final = {
    "Length": "string", "Items": "array", "Contains": "array", "Properties": "object",
}  # fmt: skip
"""The suffixes of the keywords that begin with `min` and `max`, and the type that each applies to."""
_OPAQUE: Final = (
    *("if", "then", "else", "contains", "propertyNames", "$dynamicRef", "$recursiveRef"),
    *("unevaluatedProperties", "unevaluatedItems"),
)
_COMBINATIONS: Final = ("allOf", "anyOf", "oneOf")
_CONSTRAINTS: Final = frozenset(
    {
        *("type", "enum", "const", "not", "pattern", "multipleOf", "uniqueItems", "required", "properties"),
        *("minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "items", "prefixItems"),
        *(
            "additionalItems",
            "additionalProperties",
            "patternProperties",
            "dependencies",
            "dependentRequired",
        ),
        *("dependentSchemas", *_OPAQUE, *(bound + suffix for bound in ("min", "max") for suffix in _LIMITS)),
    }
)
_VALUE_TYPES: Final = {
    type(None): "null", bool: "boolean", str: "string", int: "integer", float: "number", list: "array", dict: "object",
}  # fmt: skip
_DEPTH_MAX: Final = 20
_STEPS_MAX: Final = 200_000
_MATCH_SECONDS_MAX: Final = 10


class Comparison:
    """One comparison of two schemas. `targets` resolves the references of both.

    A pair of types that is still being compared, or that is nested too deeply, is assumed to be compatible. Problems
    that are found under that assumption are real. If it turns out wrong, the other pairs are compared again.
    """

    def __init__(self, targets: dict[int, Any]) -> None:
        self._targets = targets
        self._conjuncts: dict[int, tuple[Any, list[Any]]] = {}
        self._spellings: dict[int, dict[str, Any]] = {}
        self._failed: dict[Pair, list[str]] = {}
        self._visited: set[Pair] = set()
        self._assumed: set[Pair] = set()
        self._postponed: list[tuple[Any, Any, str]] = []
        self._steps = self._depth = 0

    def run(self, writer: Any, reader: Any) -> list[str]:
        """Return the reasons why `reader` may reject a value that `writer` accepts."""
        while not (found := self.problems(writer, reader, "")):
            while self._postponed:
                self.problems(*self._postponed.pop())
            if self._steps > _STEPS_MAX:
                return ["the value has too many combinations to compare (SCHEMA_TOO_COMPLEX)"]
            if self._assumed.isdisjoint(self._failed):
                break
            self._visited, self._assumed = set(), set()
        return found

    def problems(self, writer: Any, reader: Any, path: str) -> list[str]:
        """Like `run`, for a part of the schemas, and under the current assumptions."""
        written, read = self._parts(writer), self._parts(reader)
        pair = tuple(map(id, written)), tuple(map(id, read))  # equal for all references to one type
        if pair in self._failed:
            return self._failed[pair]
        if pair in self._visited or self._depth >= _DEPTH_MAX or self._steps > _STEPS_MAX:
            if pair not in self._visited and self._steps <= _STEPS_MAX:
                self._postponed.append((writer, reader, path))
            self._assumed.add(pair)
            return []
        self._visited.add(pair)
        self._steps += 1
        self._depth += 1
        parts = [] if False in written else read
        found = list(
            dict.fromkeys(problem for part in parts for problem in self._implied(written, part, path))
        )
        self._depth -= 1
        if found:
            self._failed[pair] = found
        return found

    def _parts(self, node: Any) -> list[Any]:
        """Split a schema into conditions that must all hold: False, a union, or a set of plain keywords."""
        if id(node) not in self._conjuncts:
            parts: list[Any] = [False] if node is False else []
            self._conjuncts[id(node)] = node, parts  # the reference keeps the id unique
            if isinstance(node, dict):
                plain = {key: value for key, value in node.items() if key in _CONSTRAINTS}
                if not any(key in node for key in (*_COMBINATIONS, "$ref", "if")):
                    plain = _without_unevaluated(plain)
                parts += [plain] if plain else []
                parts += [{key: node[key]} for key in ("anyOf", "oneOf") if key in node]
                inner = [self._targets[id(node)]] if id(node) in self._targets else []
                parts += [
                    part
                    for subschema in (*inner, *node.get("allOf", ()))
                    for part in list(self._parts(subschema))
                ]
        return self._conjuncts[id(node)][1]

    def _implied(self, written: list[Any], part: Any, path: str) -> list[str]:
        """Return no problems if one of the writer's conditions implies a condition of the reader."""
        if part is False:
            return [f"{at(path)} is not allowed (TYPE_CHANGED)"]
        attempts = [self._of_parts(old_part, part, path) for old_part in written or [{}]]
        return min(attempts, key=_distance)

    def _of_parts(self, writer: Node, reader: Node, path: str) -> list[str]:
        written, read = writer.get("anyOf", writer.get("oneOf")), reader.get("anyOf", reader.get("oneOf"))
        if written is not None:
            if "anyOf" in writer and "oneOf" in reader and len(written) > 1:
                return [f"{at(path)} changes from anyOf to oneOf (COMBINED_TYPE_CHANGED)"]
            return [problem for branch in written for problem in self._of_branch(branch, reader, path)]
        if read is None:
            return list(self._of_keywords(writer, reader, path))
        if isinstance(writer.get("type"), list) and len(writer["type"]) > 1:
            return [
                problem
                for name in writer["type"]
                for problem in self.problems({**writer, "type": name}, reader, path)
            ]
        return min((self.problems(writer, branch, path) for branch in read), key=_distance)

    def _of_branch(self, branch: Any, reader: Node, path: str) -> list[str]:
        """Compare a branch of the writer's union. The reader's branch of the same spelling is tried first."""
        if id(reader) not in self._spellings:
            branches = reader.get("anyOf") or reader.get("oneOf") or ()
            self._spellings[id(reader)] = {dumped(other): other for other in branches}
        same = self._spellings[id(reader)].get(dumped(branch))
        if same is not None and not self.problems(branch, same, path):
            return []
        return self.problems(branch, reader, path)

    # -- plain keywords ----------------------------------------------------------------------------------

    def _of_keywords(self, writer: Node, reader: Node, path: str) -> Iterator[str]:
        types, allowed = _types(writer), _types({"type": reader.get("type")})
        if lacking := types - allowed - ({"integer"} if "number" in allowed else set()):
            written = "any type" if types == _TYPES else " or ".join(sorted(lacking))
            rule = "TYPE_NARROWED" if lacking == {"number"} and "integer" in allowed else "TYPE_CHANGED"
            yield f"{at(path)} is written as {written} and cannot be read as {' or '.join(sorted(allowed))} ({rule})"
            return
        if (wanted := _values(reader)) is not None:
            values = _values(writer)
            if values is None:
                yield f"{at(path)} is restricted to a list of values (ENUM_ARRAY_NARROWED)"
            elif missing := [value for value in values if value not in wanted]:
                yield f"{at(path)} can be {', '.join(missing):.200}, which the enum lacks (ENUM_ARRAY_NARROWED)"
        yield from _of_limits(writer, reader, types, path)
        if "not" in reader and ("not" not in writer or self.problems(reader["not"], writer["not"], path)):
            yield f'{at(path)} excludes more values with "not" (NOT_TYPE_EXTENDED)'
        for key in _OPAQUE:
            if key in reader and not (key in writer and self._is_same(writer[key], reader[key], path)):
                yield f'{at(path)} adds or changes "{key}", which cannot be proved compatible (UNKNOWN_CHANGE)'
        if "object" in types:
            yield from self._of_objects(writer, reader, path)
            yield from self._of_dependencies(writer, reader, path)
        if "array" in types:
            yield from self._of_arrays(writer, reader, path)

    def _is_same(self, first: Any, other: Any, path: str) -> bool:
        if isinstance(first, str) or isinstance(other, str):
            return bool(first == other)
        return not self.problems(first, other, path) and not self.problems(other, first, path)

    def _of_objects(self, writer: Node, reader: Node, path: str) -> Iterator[str]:
        written, read = writer.get("properties", {}), reader.get("properties", {})
        for name in {**written, **read}:
            inner = f"{path}.{name}"
            before, after = _property(writer, name), _property(reader, name)
            found = [
                problem
                for part in after
                for problem in min((self.problems(old, part, inner) for old in before), key=len)
            ]
            if found and name not in written and not any(map(self._parts, before)):
                yield (
                    f'{at(inner)} is not declared by the writer, whose schema lacks "additionalProperties": false, '
                    "so the data may have it with any type (PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL)"
                )
            elif found and name not in read and after == [False]:
                yield (
                    f'{at(inner)} is not declared by the reader, whose schema has "additionalProperties": false '
                    "(PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL)"
                )
            else:
                yield from found
        required = set(writer.get("required", ()))
        for name in reader.get("required", ()):
            if name not in required and not self._has_default(read.get(name)):
                yield (
                    f"{at(f'{path}.{name}')} is required, may be absent from the data and has no default "
                    "(REQUIRED_ATTRIBUTE_ADDED)"
                )
        before, after = writer.get("additionalProperties", True), reader.get("additionalProperties", True)
        old, new = writer.get("patternProperties", {}), reader.get("patternProperties", {})
        for pattern in {**old, **new}:
            yield from self.problems(old.get(pattern, before), new.get(pattern, after), f"{path}./{pattern}/")
        if self.problems(before, after, f"{path}.*"):
            rule = "REMOVED" if after is False else "NARROWED"
            yield f'{at(path)} may have properties that "additionalProperties" rejects (ADDITIONAL_PROPERTIES_{rule})'

    def _has_default(self, node: Any) -> bool:
        return isinstance(node, dict) and (
            "default" in node or self._has_default(self._targets.get(id(node)))
        )

    def _of_dependencies(self, writer: Node, reader: Node, path: str) -> Iterator[str]:
        for key in ("dependencies", "dependentRequired", "dependentSchemas"):
            for name, wanted in reader.get(key, {}).items():
                before = writer.get(key, {}).get(name, [] if isinstance(wanted, list) else True)
                if isinstance(wanted, list) or isinstance(before, list):
                    is_met = (
                        isinstance(wanted, list) and isinstance(before, list) and set(wanted) <= set(before)
                    )
                else:
                    is_met = not self.problems(before, wanted, path)
                if not is_met:
                    yield f"{at(f'{path}.{name}')} has more dependencies than in the data (DEPENDENCY_ADDED)"

    def _of_arrays(self, writer: Node, reader: Node, path: str) -> Iterator[str]:
        (written, written_rest), (read, read_rest) = _items(writer), _items(reader)
        for index in range(max(len(written), len(read))):
            before = written[index] if index < len(written) else written_rest
            yield from self.problems(
                before, read[index] if index < len(read) else read_rest, f"{path}[{index}]"
            )
        yield from self.problems(written_rest, read_rest, f"{path}[]")
        if reader.get("uniqueItems") and not writer.get("uniqueItems"):
            yield f"{at(path)} may have duplicate items (UNIQUE_ITEMS_ADDED)"


def _distance(problems: list[str]) -> tuple[bool, int]:
    """Rank the explanations of alternatives. One of a different type is the least informative."""
    return any(problem.endswith("(TYPE_CHANGED)") for problem in problems), len(problems)


def _without_unevaluated(plain: Node) -> Node:
    """Replace the `unevaluated` keywords by their equivalents in a schema that has no subschemas in place."""
    if "unevaluatedProperties" in plain and "dependentSchemas" not in plain:
        plain.setdefault("additionalProperties", plain.pop("unevaluatedProperties"))
    if "unevaluatedItems" in plain and "contains" not in plain:
        key = "additionalItems" if isinstance(plain.get("items"), list) else "items"
        plain.setdefault(key, plain.pop("unevaluatedItems"))
    return plain


def _types(node: Node) -> frozenset[str]:
    given = node.get("type")
    types = _TYPES if given is None else frozenset([given] if isinstance(given, str) else given)
    if "const" in node or "enum" in node:
        found = {
            _VALUE_TYPES[type(value)] for value in ([node["const"]] if "const" in node else node["enum"])
        }
        return frozenset(found & (types | _NUMBERS if types & _NUMBERS else types))
    return types


def _values(node: Node) -> dict[str, None] | None:
    values = [node["const"]] if "const" in node else node.get("enum")
    return None if values is None else {dumped(value, sort_keys=True): None for value in values}


def _property(node: Node, name: str) -> list[Any]:
    """Return the schemas that apply to a property."""
    found = [
        subschema
        for pattern, subschema in node.get("patternProperties", {}).items()
        if _matches(pattern, name)
    ]
    if name in node.get("properties", ()):
        found.append(node["properties"][name])
    return found or [node.get("additionalProperties", True)]


def _matches(pattern: str, name: str) -> bool:
    try:
        return regex.search(pattern, name, timeout=_MATCH_SECONDS_MAX) is not None
    except (regex.error, TimeoutError) as error:
        raise InvalidSchemaError(
            f"the pattern {pattern!r:.200} in patternProperties cannot be used: {error}"
        ) from None


def _items(node: Node) -> tuple[list[Any], Any]:
    """Return the schemas of an array's leading items, and the schema of the others."""
    items = node.get("items", True)
    if isinstance(items, list):
        return items, node.get("additionalItems", True)
    return node.get("prefixItems", []), items


def _bound(node: Node, name: str, sign: int) -> tuple[float, bool]:
    """Return a minimum or maximum in a form in which a higher value is stricter."""
    plain, exclusive = node.get(name), node.get(f"exclusive{name.title()}")
    bounds = [(-float("inf"), False)]
    if plain is not None:
        bounds.append((sign * plain, exclusive is True))  # draft 4 has a boolean
    if exclusive is not None and not isinstance(exclusive, bool):
        bounds.append((sign * exclusive, True))
    return max(bounds)


def _of_limits(writer: Node, reader: Node, types: frozenset[str], path: str) -> Iterator[str]:
    stricter = []
    for suffix in (suffix for suffix, name in _LIMITS.items() if name in types):
        if reader.get(f"min{suffix}", 0) > writer.get(f"min{suffix}", 0):
            stricter.append(f"min{suffix}")
        if reader.get(f"max{suffix}", float("inf")) < writer.get(f"max{suffix}", float("inf")):
            stricter.append(f"max{suffix}")
    if "string" in types and reader.get("pattern", writer.get("pattern")) != writer.get("pattern"):
        stricter.append("pattern")
    if types & _NUMBERS:
        signs = (("minimum", 1), ("maximum", -1))
        stricter += [name for name, sign in signs if _bound(reader, name, sign) > _bound(writer, name, sign)]
        if "multipleOf" in reader and (
            "multipleOf" not in writer
            or Fraction(str(writer["multipleOf"])) % Fraction(str(reader["multipleOf"]))
        ):
            stricter.append("multipleOf")
    for keyword in stricter:
        rule = re.sub("([A-Z])", r"_\1", keyword).upper()
        yield f'{at(path)} may have values that "{keyword}" rejects ({rule}_CHANGED)'
