"""The implementation of `cluster.connectors`, which combines the workers' reports with the stored offsets."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from msgspec.structs import replace

from streamlog.backends.remote import KAFKA
from streamlog.client.cluster.connectors import ConnectorInfo
from streamlog.client.services.flow_registry import Component, write_values
from streamlog.client.services.internals import backend_of, is_shared
from streamlog.client.timeouts import milliseconds
from streamlog.config.durations import Seconds
from streamlog.connectors.files.earlier_reads import ORIGIN_FIELD
from streamlog.connectors.files.file_reports import SKIPPED_FIELD
from streamlog.connectors.old_positions import VERSION_FIELD
from streamlog.connectors.resetting import adopted_logs, clear_fields, clear_source, slots
from streamlog.connectors.running.connector import FAILED, FINISHED, PAUSED, STOPPED
from streamlog.connectors.running.positions import keep_paused, paused_connectors, stored_positions
from streamlog.connectors.running.recreated_topics import written_ids_key
from streamlog.connectors.running.requests import ask_workers
from streamlog.connectors.running.source_part import PREFIX
from streamlog.connectors.running.standby import runner_lock
from streamlog.errors import ConfigError, IllegalStateError, UnsupportedOperationError
lazy from streamlog.client.cluster.cluster import Cluster

STATUS_MS_MAX: Final = 10_000


class Control:
    """The connectors of a cluster. See `client.cluster.connectors.Connectors` for the methods."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    def status(self, timeout: Seconds = 10.0) -> list[ConnectorInfo]:
        ms_max = milliseconds("status", timeout, STATUS_MS_MAX)
        reports = [
            status for some in ask_workers(self._cluster, {"verb": "status"}, ms_max) for status in some
        ]
        stored = stored_connectors(self._cluster)
        names = {report["name"] for report in reports}
        found = [_combined(report, stored) for report in reports]
        found += [connector for name, connector in stored.items() if name not in names]
        return sorted(found, key=lambda connector: (connector.kind != "source", connector.name))

    def offsets(self, name: str) -> dict[str, Any]:
        stored = stored_connectors(self._cluster)
        if name not in stored:
            raise _unknown(name, list(stored))
        return stored[name].offsets

    def pause(self, name: str) -> list[ConnectorInfo]:
        return self._apply("pause", name)

    def resume(self, name: str) -> list[ConnectorInfo]:
        return self._apply("resume", name)

    def restart(self, name: str) -> list[ConnectorInfo]:
        return self._apply("restart", name)

    def stop(self, name: str) -> list[ConnectorInfo]:
        return self._apply("stop", name)

    def reset(self, name: str, *, url: str | None = None) -> None:
        with self._stopped("reset", name) as kind:
            if kind == "sink":
                self._cluster.consumer_group(PREFIX + name).reset_offsets("earliest")
                write_values(self._cluster, {written_ids_key(name): None})
                return
            for (other, topic), fields in adopted_logs(self._cluster, name).items():
                with self._stopped("reset", other):
                    clear_fields(self._cluster, other, topic, fields)
            clear_source(self._cluster, name, url)

    def delete(self, name: str, *, url: str | None = None) -> None:
        cluster = self._cluster
        with self._stopped("delete", name):
            clear_source(cluster, name, url)
            if PREFIX + name in cluster.groups:
                cluster.consumer_group(PREFIX + name).delete()
            if f"{PREFIX}{name}-tasks" in cluster.topics:
                cluster.delete_topic(f"{PREFIX}{name}-tasks")
            if name in paused_connectors(cluster):
                keep_paused(cluster, name, False)
            keys = Component(kind="source", name=name).key.encode(), written_ids_key(name)
            write_values(cluster, dict.fromkeys(keys))
            ask_workers(cluster, {"verb": "delete", "name": name})

    @contextmanager
    def _stopped(self, verb: str, name: str) -> Iterator[str]:
        """Yield the kind of a connector that is not running, and keep other processes from starting it."""
        backend_of(self._cluster).check_may_write("changing the offsets of a connector")
        known = self.status()
        found = [connector for connector in known if connector.name == name]
        if not found:
            raise _unknown(name, [connector.name for connector in known])
        lock = runner_lock(self._cluster, name) if is_shared(self._cluster) else None
        is_running = any(status.pid and status.state not in (STOPPED, FAILED, FINISHED) for status in found)
        if is_running or (lock is not None and not lock.acquire()):
            raise IllegalStateError(
                f"cannot {verb} connector {name!r} while it is running; stop it with `streamlog connect stop {name}`"
            )
        try:
            yield found[0].kind
        finally:
            if lock is not None:
                lock.release()

    def _apply(self, verb: str, name: str) -> list[ConnectorInfo]:
        reports = ask_workers(self._cluster, {"verb": verb, "name": name}) if isinstance(name, str) else []
        stored = stored_connectors(self._cluster)
        if reports:
            return [_combined(report, stored) for report in reports]
        if not isinstance(name, str) or name not in stored:
            raise _unknown(name, [connector.name for connector in self.status()])
        if backend_of(self._cluster).directory.location.startswith(KAFKA):
            raise UnsupportedOperationError(
                f"cannot {verb} connector {name!r}: on a Kafka cluster, only the process that runs a "
                "connector can control it"
            )
        if verb not in ("pause", "resume"):
            raise IllegalStateError(
                f"no process is running connector {name!r}, so there is nothing to {verb}"
            )
        keep_paused(self._cluster, name, verb == "pause")
        return [replace(stored[name], state=PAUSED if verb == "pause" else None)]


def stored_connectors(cluster: Cluster) -> dict[str, ConnectorInfo]:
    """Return the connectors that have stored offsets, by name."""
    found: dict[str, ConnectorInfo] = {}
    for (key, topic), position in stored_positions(cluster).items():
        name, _, part = key.partition("/")
        connector = found.setdefault(name, ConnectorInfo(name, "source"))
        connector.topics[:] = sorted({*connector.topics, topic})
        if SKIPPED_FIELD in position:
            connector.details["skipped"] = position.pop(SKIPPED_FIELD)
        for field in (ORIGIN_FIELD, VERSION_FIELD):
            position.pop(field, None)
        connector.offsets.update({part: position} if part else position)
    for name, slot in slots(
        cluster
    ).items():  # a slot retains the database's log even if its topic was deleted
        found.setdefault(name, ConnectorInfo(name, "source")).details["slot"] = slot
    topics = set(cluster.topics)
    for group_id in cluster.groups:
        # A group with a tasks topic distributes the tasks of a source connector, so it is not a sink.
        if group_id.startswith(PREFIX) and f"{group_id}-tasks" not in topics:
            name = group_id.removeprefix(PREFIX)
            group = cluster.consumer_group(group_id)
            with backend_of(cluster).together():
                offsets = group.offsets()
                lags = group.lag()
            found[name] = ConnectorInfo(
                name,
                "sink",
                topics=sorted({tp.topic for tp in lags}),
                lag=sum(lags.values()) if lags else None,
                offsets={str(tp): offset for tp, offset in sorted(offsets.items())},
            )
    for name in paused_connectors(cluster) & found.keys():
        found[name] = replace(found[name], state=PAUSED)
    return found


def _combined(report: dict[str, Any], stored: dict[str, ConnectorInfo]) -> ConnectorInfo:
    known = stored.get(report["name"]) or ConnectorInfo(report["name"], report["kind"])
    return replace(known, **{name: report[name] for name in report.keys() & ConnectorInfo.__struct_fields__})


def _unknown(name: object, known: list[str]) -> ConfigError:
    available = ", ".join(dict.fromkeys(known)) or "none"
    return ConfigError(
        f"no connector {name!r:.80}; available connectors: {available}", option="name", value=name
    )
