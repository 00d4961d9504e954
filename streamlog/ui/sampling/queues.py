"""Sample the job queues."""

from typing import Final

from streamlog.client.cluster.queue_reports import QueueReport, queue_reports
from streamlog.client.services.queue_names import queue_names
from streamlog.errors import UnsupportedOperationError
from streamlog.ui.sampling.probe import Probe

TIMEOUT_MS: Final = 4_000


class QueuesProbe(Probe[list[QueueReport]]):
    """Samples queues. The history has the number of waiting jobs under each queue's name."""

    name = "queues"
    share = 0.05
    interval_ms_min = 2_000
    unavailable: str | None = None
    """The reason why this cluster cannot list its queues."""

    def sample(self, now_ms: int) -> list[QueueReport]:
        try:
            names, self.unavailable = queue_names(self.cluster, TIMEOUT_MS), None
        except UnsupportedOperationError as error:
            names, self.unavailable = [], str(error)
        self.is_remote = bool(names)  # other threads do the work
        reports = queue_reports(self.cluster, names, TIMEOUT_MS)
        self.history.add(now_ms, {report.queue: report.waiting for report in reports})
        return reports
