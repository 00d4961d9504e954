"""The events that a `process` handler has returned, and that its worker writes only at the end of the poll."""

from msgspec.structs import replace

from streamlog.client.groups.processing import ProcessWorker, handling_worker
from streamlog.client.groups.worker import current_worker
from streamlog.record import NO_TIMESTAMP, Record
lazy from streamlog.client.backend import LogBackend


def pending_events(backend: LogBackend, topic: str, number: int, key: bytes) -> list[Record]:
    """Return the calling worker's pending events of a key in partition `number`, as bytes."""
    worker = current_worker.get()
    if not isinstance(worker, ProcessWorker):
        return []
    events, now_ms = [], backend.runtime.clock.wall_ms()
    for output in worker.pending_outputs(backend, topic, key):
        event = output if isinstance(output, Record) else Record(topic, key=key, value=output[1])
        timestamp = now_ms if event.timestamp == NO_TIMESTAMP else event.timestamp
        events.append(replace(event, partition=number, timestamp=timestamp))
    return events


def commit_pending_events(backend: LogBackend, topic: str, key: bytes) -> None:
    """Interrupt a handler if a key has pending events. It is called again once they are stored."""
    if (worker := handling_worker(backend)) is not None and worker.pending_outputs(backend, topic, key):
        worker.rerun()
