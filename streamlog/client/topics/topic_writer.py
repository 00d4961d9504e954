"""Place and seal the single records of `write`, `update` and `transact`, which need no producer in a directory."""

from typing import Final, cast

from streamlog.broker.requests.commits import Commit
from streamlog.client.cluster_core import backend_of, component_of
from streamlog.client.deleted_topics import DeletedTopics
from streamlog.client.producing.committer import Committer
from streamlog.client.producing.expiry import ExpiredRecords
from streamlog.client.producing.tombstones import TombstoneCheck
from streamlog.client.producing.topic_plan import TopicPlan
from streamlog.client.producing.watched_topics import Write, report, watchers
from streamlog.client.services.cluster_clients import admin_of
from streamlog.client.services.record_sizes import RECORD_BYTES_MAX, explained
from streamlog.config import ProducerConfig
from streamlog.dates import datetime
from streamlog.errors import RecordTooLargeError
from streamlog.format.batch import seal_columnar, seal_one
from streamlog.record import RecordMetadata
lazy from streamlog.broker.requests.api import Produced
lazy from streamlog.client.backend import WritableBackend
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.format.batch import Batch
lazy from streamlog.record import Record

_CONFIG: Final = ProducerConfig(max_request_size=RECORD_BYTES_MAX)
"""The options that apply: the defaults of a producer, except that the topic limits a record's size."""
WRITE_TIMEOUT_MS: Final = _CONFIG.delivery_timeout_ms


class TopicWriter:
    """The writer for all topics of a cluster. It is thread-safe, and a forked child gets a new one."""

    def __init__(self, cluster: ClusterClients) -> None:
        self._cluster = cluster
        self._backend = cast("WritableBackend", backend_of(cluster))
        self._backend.check_may_write("producing")
        self._committer = component_of(cluster, Committer)
        self._tombstones = TombstoneCheck(cluster, admin_of(cluster), _CONFIG.partitioner)
        self._expired = ExpiredRecords(self._backend.topic_config)
        self._plans: dict[str, TopicPlan] = {}
        self._deleted_topics = DeletedTopics()

    def close(self) -> None:
        """Report the records that had expired when they were written."""
        self._expired.report()

    def write(
        self, record: Record, partition: int | None, timestamp: int | datetime | None
    ) -> RecordMetadata:
        """Store a serialized record in a commit of its own."""
        topic = record.topic
        try:
            plan, number, timestamp_ms = self.place(record, partition, timestamp)
            commit = Commit([(topic, number, sealed(plan, record, timestamp_ms))])
            [produced] = self._committer.commit(commit, WRITE_TIMEOUT_MS)
        except RecordTooLargeError as error:
            raise self._explained(error) from None
        if produced.log_append_time >= 0:
            timestamp_ms = produced.log_append_time
        written = RecordMetadata(topic, number, produced.base_offset, timestamp_ms)
        if watchers.get(topic):
            report(Write(topic, plan.image.topic_id, [record.key], [record.value], [written], is_plain=True))
        return written

    def place(
        self, record: Record, partition: int | None, timestamp: int | datetime | None
    ) -> tuple[TopicPlan, int, int]:
        """Validate a record as `send` does. Return its topic's plan, its partition and its timestamp."""
        plan = self._plans.get(record.topic)
        if plan is None or plan.image is not self._backend.commit_route().topics.get(record.topic):
            plan = self._new_plan(record.topic)
        key = record.key
        number, timestamp_ms, _ = plan.checked(
            key, record.value, record.headers, partition, timestamp, self._tombstones
        )
        if key is None:
            plan.partitioner.on_batch_closed(number)  # the next such record goes to another partition
        return plan, number, timestamp_ms

    def commit(self, commit: Commit) -> list[Produced]:
        """Store a commit of records that were placed here. See `Committer.commit`."""
        try:
            return self._committer.commit(commit, WRITE_TIMEOUT_MS)
        except RecordTooLargeError as error:
            raise self._explained(error) from None

    def _explained(self, error: RecordTooLargeError) -> Exception:
        return error if error.indefinite else explained(self._cluster, error)

    def _new_plan(self, topic: str) -> TopicPlan:
        backend = self._backend
        self._committer.check_allowed(topic)  # before the lookup, which may create the topic
        backend.topic_for_client(topic)
        route = backend.commit_route()
        for name in self._deleted_topics.among(self._plans, lambda: route.topics):
            self._plans.pop(name, None)
        image = route.topics.get(topic) or backend.topic(topic)
        runtime = backend.runtime
        config = backend.topic_config(topic)
        plan = TopicPlan(image, _CONFIG, config, runtime.random, runtime.clock.wall_ns, self._expired)
        self._plans[topic] = plan
        return plan


def sealed(plan: TopicPlan, record: Record, timestamp_ms: int) -> Batch:
    """Return a batch of one record, which is compressed if its topic has a codec."""
    headers = [record.headers] if record.headers else None
    if not plan.codec:
        return seal_one(record.key, record.value, headers, timestamp_ms)
    return seal_columnar(
        [record.key], [record.value], headers=headers, timestamps=timestamp_ms, codec=plan.codec
    )
