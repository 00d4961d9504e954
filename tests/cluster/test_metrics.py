"""How the broker collects metrics. Their values are tested in tests/spec/test_metrics.py."""

import pytest

from streamlog.cluster.metrics import PROCESS_IO, read_disk


def test_disk_io_metrics_are_omitted_if_the_system_does_not_report_them(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("streamlog.cluster.metrics.PROCESS_IO", PROCESS_IO + "-not-here")
    assert list(read_disk(None, 0)) == []  # type: ignore[arg-type]
