"""Parsing of field definitions, and consistency of all message schemas."""

import pytest

from streamlog.wire.protocol import schema
from streamlog.wire.protocol.schema import NEVER, ZERO_UUID, Field, read_apis, read_message
from tests.wire.messages import ALL


def read(line: str, *inner: str) -> Field:
    """Parse one field definition of a message that has versions 2 to 9."""
    (field,) = schema._read_fields([line, *inner], (2, 9))
    return field


@pytest.mark.parametrize(
    ("line", "versions", "nullable", "default"),
    [
        ("a int32", (2, 9), None, 0),
        ("a int32 3+ =-1", (3, 9), None, -1),
        ("a bool 3-4 =true", (3, 4), None, True),
        ("a string 5", (5, 5), None, ""),
        ("a string? =null", (2, 9), (2, 9), None),
        ("a string?7+ 4+", (4, 9), (7, 9), ""),
        ("a uuid", (2, 9), None, ZERO_UUID),
        ("a records?", (2, 9), (2, 9), None),
        ("a []int32", (2, 9), None, []),
        ("a []string? =null", (2, 9), (2, 9), None),
    ],
)
def test_field_definition_is_parsed(line: str, versions: object, nullable: object, default: object) -> None:
    field = read(line)
    assert (field.versions, field.nullable, field.default) == (versions, nullable, default)
    assert field.is_array == ("[]" in line)


def test_indented_lines_define_nested_fields() -> None:
    field = read("a {} 4+ #3", "  b []", "    c int8", "  d int8 =5")
    assert (field.type, field.tag, field.versions) == ("struct", 3, (4, 9))
    assert [inner.name for inner in field.fields] == ["b", "d"]
    assert [inner.name for inner in field.fields[0].fields] == ["c"]
    assert field.fields[0].versions == (4, 9)
    assert field.default == {"b": [], "d": 5}


def test_api_table_is_parsed() -> None:
    apis = read_apis()
    assert len(apis) == len(schema.API_TABLE.strip().splitlines())
    produce, handshake = apis[0], apis[17]
    assert (produce.name, produce.versions_min, produce.versions_max, produce.flexible_since) == (
        "Produce",
        3,
        13,
        9,
    )
    assert handshake.flexible_since == NEVER


@pytest.mark.parametrize("direction", ["request", "response"])
def test_field_versions_are_within_those_of_the_parent(direction: str) -> None:
    def check(fields: tuple[Field, ...], first: int, last: int, since: int) -> None:
        assert len({field.name for field in fields}) == len(fields)
        for field in fields:
            assert first <= field.versions[0] <= field.versions[1] <= last, field
            assert field.tag is None or field.versions[0] >= since, field
            assert (field.type == "struct") == bool(field.fields), field
            check(field.fields, *field.versions, since)

    for api in read_apis().values():
        check(read_message(api, direction), api.versions_min, api.versions_max, api.flexible_since)


def test_every_version_has_a_request_and_a_response_codec() -> None:
    assert len(ALL) == 2 * sum(api.versions_max - api.versions_min + 1 for api in read_apis().values())
