"""Later releases neither lose nor double count the results that an earlier release computed."""

import json
import zipfile
from pathlib import Path

import pytest

import streamlog
from streamlog.testing import MovingClock
from tests.promises.applications import go_on

WRITTEN = sorted(Path(__file__).parent.glob("*/applications.zip"))


@pytest.mark.parametrize("archive", WRITTEN, ids=lambda path: path.parent.name)
def test_applications_from_an_earlier_release_resume(archive: Path, tmp_path: Path) -> None:
    with zipfile.ZipFile(archive) as packed:
        packed.extractall(tmp_path)
    clock = MovingClock()
    clock.set_wall_ms(json.loads(archive.with_suffix(".json").read_text(encoding="utf-8"))["read at ms"])
    for times in (2, 3):
        with streamlog.open(tmp_path, sync="off", runtime=clock.runtime()) as cluster:
            assert go_on(cluster) == {
                "by-user": {b"ann": 2 * times, b"bob": times},
                "by-page": {"/": {"n": times, "ms": 5 * times}, "/cart": {"n": 2 * times, "ms": 20 * times}},
                "pages": [["/", times, 5.0], ["/cart", 2 * times, 10.0]],
                "spans": [[5, times], [8, times], [12, times]],
                "days": [["/", 5 * times], ["/cart", 20 * times]],
                "sessions": [["ann", 2 * times, 12], ["bob", times, 5]],
                "best": [["/", [5, 5], ["bob"]], ["/cart", [12, 12], ["ann"]]],
                "slow": [["ann", "/cart"]] * 2 * times,
            }
