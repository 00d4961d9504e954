"""The `Admin` of a guest, which forwards changes to the owner of the directory."""

from collections.abc import Iterable, Mapping
from functools import cached_property
from typing import Any, NoReturn

from streamlog.backends.local.admin import election_partitions
from streamlog.backends.local.reader_admin import StoredAdmin
from streamlog.client.cluster.brokers import BrokerHandle, Brokers
from streamlog.client.services.topic_options import checked_assignment
from streamlog.cluster.dynamic_config import checked_changes, effective
from streamlog.errors import UnsupportedOperationError
from streamlog.storage.ownership import read_owner
lazy from streamlog.cluster.sharing.guest import Guest
lazy from streamlog.core.table_holds import Hold
lazy from streamlog.storage.cleaner_report import CleanerReport

CLEAN_MS_MAX = 24 * 3_600_000
"""Compaction takes as long as it takes."""


def needs_owner(guest: Guest, what: str) -> UnsupportedOperationError:
    """Return the error for an operation that this process cannot do as a guest."""
    location = guest.directory.location
    pid = read_owner(location).pid
    return UnsupportedOperationError(
        f"{what} is only possible in the owner of {location}, which is process {pid}; check "
        "cluster.is_owner, and note that an owner keeps the directory while it accepts Kafka clients",
        pid=pid,
    )


class GuestAdmin(StoredAdmin):
    """Administers a shared directory from a process that does not run its brokers."""

    _backend: Guest

    def summary(self) -> str:
        guest = self._backend
        topics = sum(not topic.is_hidden for topic in list(guest.topics.values()))
        return f"brokers={len(guest.brokers)} topics={topics} sync={guest.sync!r}"

    def streams_path(self) -> str:
        return self._backend.directory.streams_path

    def groups(self) -> list[str]:
        return self._backend.coordinator.names()

    def clean(self) -> CleanerReport:
        report: CleanerReport = self._backend.call("clean", returns=CleanerReport, timeout_ms=CLEAN_MS_MAX)
        return report

    def holds(self, topics: list[str]) -> dict[str, list[Hold]]:
        holds: dict[str, list[Hold]] = self._backend.call("holds", topics, returns=dict[str, list[Hold]])
        return holds

    def compact(self, topic: str) -> CleanerReport:
        report: CleanerReport = self._backend.call(
            "compact", topic, returns=CleanerReport, timeout_ms=CLEAN_MS_MAX
        )
        return report

    @cached_property
    def _control(self) -> GuestBrokerControl:
        return GuestBrokerControl(self._backend, self)

    def brokers(self) -> Brokers:
        return Brokers(self, (BrokerHandle(number, self._control) for number in self._backend.brokers))

    def ensure_coordinator_topic(self, topic: str) -> None:
        self._backend.change("ensure_topic", topic)

    def add_broker(self) -> BrokerHandle:
        return BrokerHandle(self._backend.change("add_broker", len(self._backend.brokers)), self._control)

    def reassign(self, topic: str, assignment: Mapping[int, Iterable[int] | None]) -> None:
        checked = checked_assignment(assignment)
        self._backend.change("reassign", topic, self._backend.topic(topic).topic_id, checked)

    def elect_leaders(self, topic: str | None, partitions: Iterable[int] | None, election: str) -> None:
        keys = election_partitions(self._backend, topic, partitions, election)
        self._backend.change("elect_leaders", keys, election)

    def alter_config(self, config: Mapping[str, Any], broker: int | None) -> None:
        guest = self._backend
        changes = checked_changes(config, broker, guest.given_config, dict(guest.image().broker_configs))
        guest.change("alter_config", changes, broker)

    def alter_client_quotas(
        self, quotas: Mapping[str, float | None], user: str | None, client_id: str | None
    ) -> None:
        self._backend.change("alter_client_quotas", dict(quotas), user, client_id)

    def network(self) -> NoReturn:
        raise needs_owner(self._backend, "injecting faults")

    def listen(self, host: str, port: int, options: dict[str, Any]) -> NoReturn:
        raise needs_owner(self._backend, "accepting Kafka clients")


class GuestBrokerControl:
    """The `BrokerControl` of a guest, which can inspect the brokers but not inject faults."""

    def __init__(self, guest: Guest, admin: GuestAdmin) -> None:
        self._guest = guest
        self._admin = admin

    def check_usable(self) -> None:
        self._guest.check_usable()

    def state(self, broker_id: int) -> str:
        return "elsewhere"

    def controller_id(self) -> int:
        return self._guest.image().controller_id

    def rack(self, broker_id: int) -> str | None:
        return effective(self._guest.given_config, self._guest.image().broker_configs, broker_id).broker_rack

    def set_rack(self, broker_id: int, rack: str | None) -> None:
        self._admin.alter_config({"broker.rack": rack}, broker_id)

    def _reject(self, *_: object) -> NoReturn:
        raise needs_owner(self._guest, "injecting faults")

    start = stop = crash = pause = resume = fill_disk = slow_disk = _reject
