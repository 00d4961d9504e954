"""`streamlog.storage.key_slots`. Slots are stored, so the expected values here must never change."""

from uuid import UUID

import pytest
from hypothesis import given
from hypothesis import strategies as st

from streamlog.storage.key_slots import KeyForm, classified, slot_in, slot_of

ID = b"0a1b2c3d-0000-4000-8000-00000000000f"
FORMS = {
    KeyForm.TEXT: {key: key for key in (b"", b"alice", b"7.0", b"1_0", b"-", b"beef", "é".encode(), b"\t7")},
    KeyForm.TEXT_8: {key: key for key in (b"key 1234", b"\0\0\0\0\0\0\0\7")},
    KeyForm.BINARY: {key: key for key in (b"\xff", b'"alice"', b'{"a":1,"b":2}', b'"\\u0037abc"', b'"')},
    KeyForm.BINARY_8: {key: key for key in (b"\xff" * 8, b'"alicia"')},
    KeyForm.INT32: {key: key for key in (b"0", b"7", b"-7", b"12345678", b"2147483647", b"-2147483648")},
    KeyForm.INT64: {key: key for key in (b"2147483648", b"%d" % (2**63 - 1), b"%d" % -(2**63))},
    KeyForm.SPELLED_INTEGER: {b"007": b"7", b"+7": b"7", b" 7 ": b"7", b'"-07"': b"-7", b"-0": b"0"},
    KeyForm.WRAPPED_INTEGER: {
        b'{"id":7}': b"7",
        b'{ "id" : "07" }': b"7",
        b"%d" % 2**63: b"%d" % 2**63,
        b"9" * 5000: b"9" * 5000,
    },
    KeyForm.UUID: {ID: ID},
    KeyForm.SPELLED_UUID: {
        **dict.fromkeys([ID.upper(), b'"%b"' % ID, b"{%b}" % ID, b"urn:uuid:" + ID], ID),
        ID.replace(b"-", b""): ID,
        b"1" * 32: str(UUID("1" * 32)).encode(),
    },
    KeyForm.WRAPPED_UUID: {b'{"id":"%b"}' % ID: ID},
}
PIECES = [*(key for keys in FORMS.values() for key in keys if len(key) < 50), b"0", b"-", b" ", b'"', b"}"]


@pytest.mark.parametrize("form", FORMS, ids=lambda form: form.name)
def test_forms_and_plain_spellings(form):
    for key, plain in FORMS[form].items():
        assert classified(key) == (form, plain), key
        assert slot_of(key) == slot_in(form, plain), key


def test_numbers_of_slots():
    assert slot_of(b"123456789") == 7 * 2**32 + 0xE3069283
    assert slot_of(None) == 2 * 2**32


@given(st.lists(st.sampled_from(PIECES) | st.binary(max_size=3), max_size=3).map(b"".join))
def test_shortcuts_agree_with_the_rule(key):
    assert slot_of(key) == slot_in(*classified(key))
