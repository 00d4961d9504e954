"""The state that all pages of one console share, and the rules for changing the cluster."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import Any, Final, NamedTuple

from werkzeug.exceptions import Conflict

import streamlog
from streamlog import Cluster
from streamlog.backends.local.opening import discard_if_unused
from streamlog.client.services.internals import is_reader, is_remote
from streamlog.client.services.staleness import check_directory, topic_ids
from streamlog.errors import StaleDirectoryError
from streamlog.pitfalls import ignored_by
from streamlog.runtime import ThreadedRuntime
from streamlog.ui.jobs import Jobs
from streamlog.ui.sampling.sampler import Sampler
from streamlog.ui.shown_topics import recreated_topics

NOTICES_MAX: Final = 20
type OpenForChanges = Callable[[], AbstractContextManager[Cluster]]


class Notice(NamedTuple):
    """The confirmation of a change, which the next page shows."""

    id: str
    text: str


class Site:
    """One console's cluster, permissions, tokens, samples and jobs."""

    def __init__(
        self,
        cluster: Cluster,
        location: str,
        *,
        allow_changes: bool = False,
        allow_faults: bool = False,
        open_for_changes: OpenForChanges | None = None,
    ) -> None:
        """Create the state. Sampling starts with `sampler.start()`.

        Args:
            cluster: The cluster to read.
            location: Its directory or URL.
            allow_changes: Whether pages may change records, topics, groups, schemas and connectors.
            allow_faults: Whether pages may inject faults.
            open_for_changes: If the cluster has `mode="r"`, a function that opens it for one change.
        """
        self.cluster, self.location = cluster, location
        self.allow_changes, self.allow_faults = allow_changes, allow_faults
        self._is_reader = is_reader(cluster)
        self.is_kafka = is_remote(cluster)
        # Not the cluster's runtime: that may have a manual clock and a seed, and tokens must be unpredictable.
        self.runtime = ThreadedRuntime()
        self.token, self.form_token = self.new_id(128), self.new_id(128)
        self.sampler = Sampler(cluster, self.runtime, self.is_kafka)
        self.jobs = Jobs(self.runtime)
        self.faults: deque[str] = deque(maxlen=20)
        """The Python statement of each fault that a page has injected."""
        self.statements: tuple[str, ...] = ()
        """The SQL history, newest first."""
        self.trials: dict[str, dict[str, Any]] = {}
        """The recent compatibility trials of schemas, by id."""
        self.notices: deque[Notice] = deque(maxlen=NOTICES_MAX)
        self.exports: set[streamlog.Cancellation] = set()
        self._open_for_changes = open_for_changes or (
            lambda: streamlog.open(cluster.path, shared=True, ignore_warnings=ignored_by(cluster))
        )
        self._changing = self.runtime.lock()

    def new_id(self, bits: int = 48) -> str:
        return f"{self.runtime.random.getrandbits(bits):0{bits // 4}x}"

    @property
    def changes_denied(self) -> str | None:
        """The reason why pages may not change anything, or None."""
        if self.allow_changes:
            return None
        return "This console is read-only. Start it with --allow-changes or allow_changes=True."

    @property
    def faults_denied(self) -> str | None:
        """The reason why pages may not inject faults, or None."""
        if self._is_reader or not self.cluster.is_owner:
            return "Only the process that runs the brokers can inject faults."
        if self.allow_faults:
            return None
        return "Faults are disabled. Start the console with --allow-faults or allow_faults=True."

    @contextmanager
    def changing(self, form_token: str = "", topics: Iterable[str] = ()) -> Iterator[Cluster]:
        """Provide a writable cluster. A directory is open for writing only during the block.

        Args:
            form_token: The token of the page that requested the change.
            topics: The topics that the change concerns.

        Raises:
            StaleDirectoryError: The directory is no longer the one that the console shows.
            Conflict: One of the topics is no longer the one that the page showed.
        """
        with ExitStack() as stack:
            if self._is_reader:
                stack.enter_context(self._changing)
                writable = self._open_same_directory(stack)
            else:
                writable = self.cluster
                check_directory(writable)
            if recreated := recreated_topics(form_token, topic_ids(writable, topics)):
                raise Conflict(
                    f"Topic {recreated[0]} was deleted and recreated after this page was loaded, so nothing was "
                    "changed. Reload the page."
                )
            yield writable

    def _open_same_directory(self, stack: ExitStack) -> Cluster:
        """Open the console's directory for writing. The path leads to it both before and after the opening."""
        check_directory(self.cluster)
        writable = stack.enter_context(self._open_for_changes())
        try:
            check_directory(self.cluster)
            check_directory(writable)
        except StaleDirectoryError:
            discard_if_unused(writable)
            raise
        return writable

    def close(self) -> None:
        for export in self.exports.copy():
            export.cancel()
        self.jobs.close()
        self.sampler.stop()
