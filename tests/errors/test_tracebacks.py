"""Tracebacks for dead letters and logs."""

import traceback

import pytest

from streamlog.errors.tracebacks import TRACEBACK_BYTES_MAX, shortened, stored_traceback
from streamlog.runtime import ERROR, Logger


def raised(function):
    try:
        function()
    except Exception as error:
        return error
    raise AssertionError("it did not raise")


def chained():
    try:
        try:
            int("x")
        except ValueError:
            {}["price"]
    except KeyError as error:
        raise RuntimeError("no price") from error


def test_traceback_is_pythons_apart_from_the_carets():
    error = raised(chained)
    lines = "".join(traceback.format_exception(error)).splitlines()
    expected = [line for line in lines if not line or line.strip(" ^~")]
    assert stored_traceback(error).decode().splitlines() == expected


def test_cyclic_chain_and_surrogates_are_stored():
    error = ValueError("\udcff" * 900)
    error.__cause__ = error
    text = stored_traceback(error)
    assert len(text) <= TRACEBACK_BYTES_MAX and text.endswith(b"\\udcff\n")


def test_members_of_an_exception_group_are_included():
    assert b"in chained" in stored_traceback(ExceptionGroup("tasks", [raised(chained)]))


@pytest.mark.parametrize("bytes_max", range(-2, 40))
def test_shortened_text_is_valid_and_within_the_limit(bytes_max):
    assert len(shortened("€".encode() * 50, bytes_max).decode().encode()) <= max(0, bytes_max)


def test_log_record_keeps_its_exception_unless_a_message_has_a_password(caplog):
    plain = raised(lambda: int("x", password="geheim"))
    secret = RuntimeError("no connection")
    secret.__cause__ = OSError("postgresql://shop:geheim@db")
    for error in (plain, secret):
        Logger().log(ERROR, "failed", exc_info=error)
    first, second = (record.exc_info[1] for record in caplog.records)
    assert first is plain and (type(second).__name__, second.__cause__) == ("RuntimeError", None)
    assert "geheim" not in caplog.text and "shop:***@db" in caplog.text
