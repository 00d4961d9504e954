"""The counts, the durations and the DEBUG messages of the jobs that this process runs."""

from typing import Final

from streamlog.client.queues.engine import describe_job
from streamlog.core.share.share_events import ACCEPT, REJECT, RELEASE
from streamlog.runtime import DEBUG, Logger
lazy from streamlog.client.groups.worker import Run
lazy from streamlog.client.queues.job import Job

LOGGER: Final = "streamlog.consumer"
MBEAN: Final = "kafka.consumer:type=Jobs,name=TimeMs"
OUTCOMES: Final = {ACCEPT: "finished", RELEASE: "retried", REJECT: "failed"}


class JobMetrics:
    """Records the attempts of a run. The timers belong to the group, so that they outlast the run."""

    def __init__(self, run: Run) -> None:
        self._group_id, self._is_logged = run.group_id, Logger(LOGGER).level_check()
        self._timers = {
            outcome: run.metrics.timer(MBEAN, group=run.group_id, outcome=name)
            for outcome, name in OUTCOMES.items()
        }

    def is_logged(self) -> bool:
        return self._is_logged(DEBUG)

    def log_start(self, job: Job) -> None:
        self._log(job, "started")

    def on_end(self, job: Job, outcome: int, duration_ns: int, may_log: bool = True) -> None:
        if outcome in self._timers:
            self._timers[outcome].update(duration_ns / 1e6)
        if may_log and self.is_logged():
            self._log(job, f"ended after {duration_ns / 1e9:.3f} s ({OUTCOMES.get(outcome, 'returned')})")

    def _log(self, job: Job, event: str) -> None:
        message = "group %r: attempt %d of %s %s"
        Logger(LOGGER).log(DEBUG, message, self._group_id, job.delivery_count, describe_job(job), event)
