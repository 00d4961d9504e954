"""The implementation of `cluster.connectors`, which combines the workers' reports with the stored offsets."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace

from streamlog.backends.remote import KAFKA
from streamlog.client.cluster.connectors import ConnectorInfo
from streamlog.client.cluster.internals import backend_of
from streamlog.client.timeouts import milliseconds
from streamlog.config.durations import Seconds
from streamlog.connectors.files.file_reports import SKIPPED_FIELD
from streamlog.connectors.running.connector import PAUSED
from streamlog.connectors.running.positions import keep_paused, paused_connectors, stored_positions
from streamlog.connectors.running.requests import ask_workers
from streamlog.connectors.running.source_part import PREFIX
from streamlog.errors import ConfigError, IllegalStateError, UnsupportedOperationError

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster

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
        connector.offsets.update({part: position} if part else position)
    topics = set(cluster.topics)
    for group_id in cluster.groups:
        # A group with a tasks topic distributes the tasks of a source connector, so it is not a sink.
        if group_id.startswith(PREFIX) and f"{group_id}-tasks" not in topics:
            name, group = group_id.removeprefix(PREFIX), cluster.consumer_group(group_id)
            with backend_of(cluster).together():
                offsets, lags = group.offsets(), group.lag()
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
