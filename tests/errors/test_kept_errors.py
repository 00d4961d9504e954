"""Stored errors hold no stack frames, and each caller receives a copy."""

import errno

import pytest

from streamlog.errors import DiskFullError, InvalidRecordError
from streamlog.errors.kept_errors import drop_frames, fresh_copy


def caught() -> DiskFullError:
    try:
        try:
            raise OSError(errno.ENOSPC, "full")
        except OSError as cause:
            raise DiskFullError("no room", path="/data") from cause
    except DiskFullError as error:
        return error


def test_drop_frames_clears_the_tracebacks_of_the_whole_chain() -> None:
    error = caught()
    assert error.__traceback__ is not None and error.__cause__ is not None
    drop_frames(error)
    assert error.__traceback__ is None and error.__cause__.__traceback__ is None


def test_drop_frames_terminates_on_a_cyclic_chain() -> None:
    first, second = KeyError("a"), ValueError("b")
    first.__context__, second.__context__ = second, first
    drop_frames(first)


def test_copy_keeps_the_details_and_gets_its_own_traceback() -> None:
    error = caught()
    drop_frames(error)
    with pytest.raises(DiskFullError, match="no room") as raised:
        raise fresh_copy(error)
    assert raised.value is not error and error.__traceback__ is None
    assert raised.value.facts == {"path": "/data"} and raised.value.path == "/data"
    assert raised.value.__cause__ is error.__cause__
    assert fresh_copy(InvalidRecordError("x")).__cause__ is None


def test_non_streamlog_error_is_not_copied() -> None:
    error = MemoryError()
    assert fresh_copy(error) is error
