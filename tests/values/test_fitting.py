"""Rows are fitted to a stored declaration. The class's own decoder is the oracle."""

import dataclasses
import enum
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Annotated, Literal, TypedDict
from uuid import UUID

import msgspec
import pytest

from streamlog import serde
from streamlog.client.declared_formats import declared_serde, encoding_of
from streamlog.values.descriptions import Encoding
from streamlog.values.exact_fits import key_test, value_test
from streamlog.values.fitting import RowFitter
from streamlog.values.numbers import DECODER
from streamlog.values.shapes import Misfit, TypeShape, to_json

pydantic = pytest.importorskip("pydantic")

Color = enum.Enum("Color", {"RED": "red"}, type=str)
Level = enum.IntEnum("Level", {"HIGH": 3})
Line = dataclasses.make_dataclass("Line", [("price", Decimal), ("note", str | None, "none")])
Refund = dataclasses.make_dataclass("Refund", [("price", int)])


def dataclass_of(annotation, *default):
    return dataclasses.make_dataclass("Item", [("x", annotation, *default)])


def model_of(annotation, default=..., **config):
    return pydantic.create_model("Item", x=(annotation, default), __config__=config)


def strict_model_of(annotation):
    return model_of(annotation, strict=True)


def fitter_of(*types, **options):
    codecs = [declared_serde(one, "key" if options.get("is_key") else "value") for one in types]
    stored = [msgspec.json.decode(msgspec.json.encode(encoding_of(one)), type=Encoding) for one in codecs]
    return RowFitter("items", stored, **options)


def read(cls, row, **options):
    data, doubt = fitter_of(cls, **options).fit(row)
    assert doubt is None
    return declared_serde(cls, "value").deserialize(data)


TYPES = [
    int, float, str, bool, bytes, Decimal, UUID, date, time, datetime, timedelta, Color, Level, Literal["a", 1],
    int | None, int | str, list[int], tuple[int, str], set[str], dict[int, float], Line, list[Line | None],
    Annotated[int, msgspec.Meta(gt=1), pydantic.Field(gt=1)],
    Annotated[str, msgspec.Meta(max_length=3, pattern="^r"), pydantic.Field(max_length=3, pattern="^r")],
]  # fmt: skip
PYDANTIC_TYPES = [
    pydantic.HttpUrl, pydantic.SecretStr, pydantic.AwareDatetime, pydantic.NaiveDatetime, pydantic.UUID4,
    pydantic.FiniteFloat, pydantic.condecimal(max_digits=3, decimal_places=1),
]  # fmt: skip
VALUES = [
    None, True, 0, 1, 3, 3.0, 4.5, 123, 2**53 + 1, Decimal("3.0"), Decimal("9.55"), float("nan"), "", "3", " 3 ", "3.0",
    "1_000", "NaN", "yes", "red", "a", "many", "YWJj", "2026-01-05", "2026-01-05 10:00", "2026-01-05T10:00:00+02:00",
    "2026-01-05T00:00:00+02:00", "20260105", "5 Jan 2026", "10:30", "10:30:00Z", "PT300S", "1 day, 10:00:00",
    "https://example.org/", UUID(int=1), UUID(int=1).hex, date(2026, 1, 5), datetime(2026, 1, 5), [], [1], ["a"],
    [None], [1, "a"], "[1]", {}, {"1": 2}, {"price": "1.5"}, {"PRICE": 1}, '{"price": 1.5}', [{"price": None}],
]  # fmt: skip


@pytest.mark.parametrize("is_sql", [False, True])
@pytest.mark.parametrize("kind", [dataclass_of, model_of, strict_model_of])
def test_a_fitted_row_is_readable_and_a_rejected_one_is_not(kind, is_sql):
    wrong = []
    for annotation in TYPES + ([] if kind is dataclass_of else PYDANTIC_TYPES):
        codec = serde.json(kind(annotation))
        fitter = fitter_of(codec, is_sql=is_sql)
        for value in VALUES:
            try:
                (data, doubt), is_accepted = fitter.fit({"x": value}), True
            except Misfit:
                data, doubt, is_accepted = to_json({"x": value}), None, False
            if not doubt and is_accepted != is_readable(codec, data):
                wrong.append((annotation, value, is_accepted))
    assert not wrong, str(wrong)


@pytest.mark.parametrize("kind", [dataclass_of, model_of, strict_model_of, lambda of: dataclass_of(of, None)])
def test_value_that_passes_the_quick_test_needs_no_fitting(kind):
    passed = 0
    for annotation in [*TYPES, dict[str, Decimal], *(PYDANTIC_TYPES if kind is model_of else ())]:
        codec = serde.json(kind(annotation))
        fitter, test = fitter_of(codec, is_sql=True), value_test(encoding_of(codec))
        for row in [{}, *({name: value} for name in "xX" for value in VALUES)] if test else ():
            if test([data := to_json(row)]):
                passed += 1
                assert fitter.fit(DECODER.decode(data)) == (data, None), (annotation, row)
    assert passed > len(TYPES)


@pytest.mark.parametrize(
    ("key", "passed"), [(int, [b"7"]), (UUID, [str(UUID(int=10)).encode()]), (Level, []), (Color, [])]
)
def test_quick_test_of_keys_passes_only_their_exact_spelling(key, passed):
    test, uuid = key_test(encoding_of(declared_serde(key, "key"))), str(UUID(int=10)).encode()
    keys = [b"7", b"07", b"-0", b"7\n", b"7.0", b"\xff", uuid, uuid.upper(), b'"%b"' % uuid]
    assert [one for one in keys if test and test([one])] == passed


def is_readable(codec, data):
    try:
        codec.deserialize(data)
    except ValueError, msgspec.DecodeError:
        return False
    return True


@pytest.mark.parametrize("format", [serde.json, serde.msgpack])
@pytest.mark.parametrize("kind", [dataclass_of, model_of])
def test_values_are_converted_without_loss(kind, format):
    exact = Decimal("0.12345678901234567890123")
    for annotation, given, expected in [
        (int, Decimal("3.0"), 3),
        (int | None, "9007199254740993.0", 2**53 + 1),
        (int | str, "3", "3"),
        (str, 5, "5"),
        (bool, 0, False),
        (Level, "3", Level.HIGH),
        (Decimal, exact, exact),
        (datetime, date(2026, 1, 5), datetime(2026, 1, 5)),
        (datetime, "2026-01-05 10:00+02", datetime(2026, 1, 5, 8, tzinfo=UTC)),
        (date, "2026-01-05 00:00:00", date(2026, 1, 5)),
        (dict[int, float], {"1": Decimal("0.5")}, {1: 0.5}),
        (list[Line], '[{"Price": 9.5}]', [Line(Decimal("9.5"))]),
    ]:
        assert read(format(kind(annotation)), {"X": given}).x == expected


@pytest.mark.parametrize("kind", [dataclass_of, model_of])
def test_empty_cell_is_the_default_or_null_or_empty_text(kind):
    for cls, expected in (kind(str), ""), (kind(int | None), None), (kind(int, 7), 7):
        assert [read(cls, {"x": cell}, has_cells=True).x for cell in (None, "")] == [expected] * 2
    assert read(kind(Line), {"x": '{"price": 1, "note": null}'}, has_cells=True).x.note is None
    with pytest.raises(Misfit):
        read(kind(int), {"x": ""}, has_cells=True)


def test_null_of_sql_omits_a_field_that_may_be_absent():
    assert read(TypedDict("Item", {"x": int}, total=False), {"x": None}, is_sql=True) == {}
    with pytest.raises(Misfit):
        read(dataclass_of(int, 7), {"x": None}, is_sql=True)


def test_error_names_topic_field_and_value():
    with pytest.raises(
        Misfit, match=r"topic 'items' .* field 'x\[0\].price': expected decimal, got str 'many'"
    ):
        read(dataclass_of(list[Line]), {"x": [{"price": "many"}]})


def test_row_may_fit_any_declaration():
    fitter = fitter_of(dataclass_of(float), dataclass_of(int))
    assert [fitter.fit({"x": x}) for x in (3.0, 0.5)] == [(b'{"x":3}', None), (b'{"x":0.5}', None)]


def test_tag_chooses_the_class():
    assert read(Line | Refund, {"TYPE": "Refund", "price": "3", "note": None}) == Refund(3)
    with pytest.raises(Misfit, match="field 'type': expected 'Line' or 'Refund', got None"):
        read(Line | Refund, {"price": 3})


def test_validator_gets_a_doubtful_value_unchanged():
    fitter = fitter_of(model_of(Annotated[int | None, pydantic.BeforeValidator(lambda value: value)]))
    assert fitter.fit({"x": 12}).doubt is None
    for text in "12", "twelve":
        data, doubt = fitter.fit({"x": text})
        assert data == to_json({"x": text}) and "field 'x'" in doubt


def test_declaration_without_accepted_types_rejects_only_what_its_shape_excludes():
    fitter = RowFitter("items", [encoding_of(serde.json(dataclass_of(int))).outline()])
    assert fitter.fit({"x": 3.0}).data == b'{"x":3}'
    assert fitter.fit({"x": None}).data == b'{"x":null}'
    for row in {"x": "many"}, {}:
        with pytest.raises(Misfit, match="'x'"):
            fitter.fit(row)


def test_aliases_and_extra_fields():
    cls = model_of(int, pydantic.Field(validation_alias=pydantic.AliasChoices("x", "old")), extra="forbid")
    assert read(cls, {"OLD": 1, "other": None}).x == 1
    with pytest.raises(Misfit, match="field 'other'"):
        read(cls, {"x": 1, "other": 2})
    assert fitter_of(model_of(int)).fit({"x": 1, "other": 2}).data == b'{"x":1,"other":2}'


def test_key_has_the_bytes_of_its_class():
    for cls, given, key in [
        (int, "3.0", 3),
        ("int64", 3.0, 3),
        (str, 3, "3"),
        (Level, "3", Level.HIGH),
        (UUID, UUID(int=255).hex.upper(), UUID(int=255)),
        (date, datetime(2026, 1, 5), date(2026, 1, 5)),
        (Line, {"PRICE": Decimal("1.50"), "note": "a"}, Line(Decimal("1.50"), "a")),
    ]:
        codec = declared_serde(cls, "key")
        assert fitter_of(cls, is_key=True).fit(given).data == (codec.serialize_key or codec.serialize)(key)


def test_columns_that_can_never_fit():
    fitter = fitter_of(dataclass_of(int))
    for kind in "double", "string", "any":
        fitter.check_columns({"X": TypeShape(kind), "other": TypeShape("array")})
    for columns in {"x": "date"}, {"y": "long"}:
        with pytest.raises(Misfit, match="'x'"):
            fitter.check_columns({name: TypeShape(one) for name, one in columns.items()})
