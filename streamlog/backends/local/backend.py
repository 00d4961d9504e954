"""The operations that producers and group members need from a cluster directory, other than reading.

`BrokerCluster` implements it with the brokers of this process, and `Guest` with those of the directory's owner.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol

from streamlog.client.backend import Groups, LogBackend

if TYPE_CHECKING:
    from streamlog.broker.turns.pending import Pending
    from streamlog.cluster.heartbeats import Heartbeats
    from streamlog.core.cluster.cluster_image import TopicImage


class WritableBackend(LogBackend, Protocol):
    """A cluster directory that is open for writing."""

    @property
    def incarnation(self) -> str:
        """The id of this opening, by which coordinators know whether its members are alive."""

    @property
    def sync(self) -> str:
        """The sync mode."""

    @property
    def has_replicas(self) -> bool:
        """Whether brokers replicate. If not, a transaction's records, offsets and end can share one commit.

        `is_replicated` only means that requests may have to be retried, which is always true for a guest.
        """

    @property
    def metadata_version(self) -> int:
        """A number that increases whenever a topic changes."""

    @property
    def topics(self) -> dict[str, TopicImage]:
        """The metadata of all topics. It is always the same dict."""

    # -- producing -------------------------------------------------------------------------------------------

    @property
    def always_numbers_batches(self) -> bool:
        """Whether batches need sequence numbers even if the producer is not idempotent."""

    @property
    def writer(self) -> object | None:
        """The object through which the C extension writes batches, if it can."""

    @property
    def timeout_hint(self) -> str:
        """The end of the message of a timeout, if there is a likely cause."""

    @property
    def admit_produce(self) -> Callable[[], None]: ...

    @property
    def put_produce(self) -> Callable[[Pending], None]: ...

    @property
    def advance(self) -> Callable[[], None]: ...

    @property
    def wait(self) -> Callable[[Pending, int], None]: ...

    def new_producer_id(self) -> int: ...

    def call_transaction(self, transactional_id: str, event: Any, timeout_ms: int) -> tuple[int, int]:
        """Send an event to a transaction coordinator, with retries. Return the new producer id and epoch."""

    # -- groups ----------------------------------------------------------------------------------------------

    @property
    def heartbeats(self) -> Heartbeats: ...

    @property
    def coordinator(self) -> JoinableGroups: ...

    def ensure_offsets_topic(self) -> None: ...

    def post_group(
        self, group_id: str, event: Any, on_done: Callable[[Pending], None] | None = None
    ) -> Pending:
        """Post an event to a group's coordinator without waiting for the reply."""


class JoinableGroups(Groups, Protocol):
    def get_or_create(self, group_id: str) -> Any:
        """Return the object whose `view` a member watches."""

    def wait_until_accepted(self, group_id: str, pending: Pending) -> bool:
        """Wait until the coordinator has answered or parked a request, and return whether it is answered."""
