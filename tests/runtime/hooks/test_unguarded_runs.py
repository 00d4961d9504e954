"""The warning about a run in another thread leaves the main thread time to start."""

from unittest.mock import Mock

import pytest

from streamlog import pitfalls
from streamlog.runtime.hooks import unguarded_runs

CHECKS = unguarded_runs.STARTUP_MS_MAX // unguarded_runs.CHECK_MS


@pytest.mark.parametrize(("unguarded_checks", "warns"), [(CHECKS - 1, False), (CHECKS, True)])
def test_warning_needs_a_run_that_is_unguarded_for_the_whole_startup_time(
    monkeypatch, unguarded_checks, warns
):
    monkeypatch.setattr(unguarded_runs, "ThreadWaiter", Mock)
    results = iter([True] * unguarded_checks)
    unguarded_runs._watch(lambda: next(results, False))
    assert any("[run-outside-main-thread]" in text for text in pitfalls.take()) == warns
