"""A job queue resumes with the progress, options and schedule that an earlier release stored."""

from pathlib import Path
from typing import Any

import pytest

from tests.promises.archives import archives, extract, open_after
from tests.promises.jobs import dead_letters, declare_periodic_jobs, run_periodic_jobs


def run_jobs(hours: int) -> tuple[list[tuple[Any, ...]], int, list[bytes]]:
    """Run the jobs that are due, and return the attempts, the number of delayed jobs and all dead letters."""
    attempts = []

    def handle(job: Any) -> None:
        attempts.append((job.value, job.delivery_count, job.key, list(job.headers)))
        if job.value == b"release 1":
            raise ValueError("invalid address")

    with open_after(hours, sync="off") as cluster:
        jobs = cluster.share_group("mailers", ["emails"])  # The limit and the dead letter topic are stored.
        jobs.run(handle, backoff="1ms", stop_at_end=True)
        return sorted(attempts), jobs.status().delayed, dead_letters(cluster)


@pytest.mark.parametrize("archive", archives("jobs"), ids=lambda path: path.parent.name)
def test_job_queue_from_an_earlier_release_resumes(
    archive: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    extract(archive, tmp_path)
    monkeypatch.chdir(tmp_path)
    dead = [b"reject 0", b"reject 1", b"release 1"]
    unfinished = [
        (b"release 0", 2, None, []),
        (b"release 1", 2, None, []),
        (b"release 1", 3, None, []),
        (b"waiting 0", 1, None, []),
        (b"waiting 1", 1, None, []),
    ]
    assert run_jobs(hours=1) == (unfinished, 2, dead)
    assert run_jobs(hours=3) == ([(b"in two hours", 1, b"ann", [("trace", b"1")])], 1, dead)
    assert run_jobs(hours=5) == ([(b"in four hours", 1, b"bob", [])], 0, dead)


@pytest.mark.parametrize("declared_again", [False, True])
@pytest.mark.parametrize("archive", archives("periodic-jobs"), ids=lambda path: path.parent.name)
def test_periodic_jobs_keep_their_times(archive, declared_again, tmp_path, monkeypatch):
    extract(archive, tmp_path)
    monkeypatch.chdir(tmp_path)
    sales, stock = (b"sales", b"ann", []), (b"stock", None, [("trace", b"1")])
    for hours, handled, next_due in [
        (3, [], {"daily": "01-05 14:30", "often": "01-05 13:20"}),
        (4, [stock], {"daily": "01-05 14:30", "often": "01-05 15:00"}),
        (9, [sales, stock], {"daily": "01-06 14:30", "often": "01-05 20:00"}),
    ]:
        with open_after(hours, sync="off") as cluster:
            jobs = cluster.share_group("reporters", ["reports"])
            if declared_again:
                declare_periodic_jobs(jobs)
            assert run_periodic_jobs(jobs) == handled
            assert {job.id: f"{job.due:%m-%d %H:%M}" for job in jobs.scheduled()} == next_due
