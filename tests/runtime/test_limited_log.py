"""A frequent error is limited, and does not hide a new one."""

import pytest

from streamlog.runtime.clock import ManualClock
from streamlog.runtime.limited_log import MESSAGES_MAX, LimitedLog


def fail(error):
    raise error


def fail_elsewhere(error):
    raise error


@pytest.mark.parametrize(
    ("frequent", "function", "new"),
    [
        (lambda number: "x" * number, fail, KeyError("x")),
        (lambda number: "x" * number, fail_elsewhere, OSError("x")),
        (lambda number: "status 503", fail, OSError("status 401")),
        (lambda number: f"order {number} is locked", fail, OSError("order 7 is missing")),
    ],
    ids=["class", "line", "text", "wording"],
)
def test_new_error_is_logged_after_a_flood(caplog, frequent, function, new):
    log = LimitedLog("streamlog", "group", ManualClock())
    calls = [(fail, OSError(frequent(number))) for number in range(50)] + [(function, new)]
    for number, (call, error) in enumerate(calls):
        with pytest.raises(type(error)):
            call(error)
        log.warn("retries", "%d", number, exc_info=error)
    log.flush()
    assert caplog.messages[:-1] == [f"group: {number}" for number in (*range(MESSAGES_MAX), 50)]
    assert "retries in the last minute: 51" in caplog.messages[-1]
