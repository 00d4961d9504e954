"""The declarations of the named warnings about workers."""

from __future__ import annotations

from streamlog.pitfalls.catalogue.pitfall import Pitfall

PITFALLS: tuple[Pitfall, ...] = (
    Pitfall(
        "late-records",
        "Records that arrive after their windows have closed are dropped.",
        "Increase grace to include late records, or set late='topic' to keep them. To count the dropped ones, call "
        "app.reset(store, include_late=True, publish=True), or run REBUILD name WITH (include_late=true).",
    ),
    Pitfall(
        "incomplete-dead-letter",
        "A dead letter lacks the key and value of its record, which was deleted or is too large.",
        "Recover the record from its source, and pass skip=True (--skip) to resend the other letters.",
    ),
    Pitfall(
        "jobs-dropped",
        "A queue without dead letters drops a job that is rejected or fails on its last attempt.",
        "Pass dead_letters='TOPIC' to share_group() to keep such jobs, and give run() more retries or backoff.",
        "job",
    ),
    Pitfall(
        "jobs-deleted",
        "Retention or delete_records deletes jobs that a queue has not finished.",
        "Set retention_ms=-1 on the topic, and pass delete_finished=True to share_group() to limit its size.",
        "job",
    ),
    Pitfall(
        "reset-misses-queue",
        "The offsets of a consumer group are reset, but the job queue with its name keeps its own progress.",
        "To skip all waiting jobs, call `cluster.share_group(NAME, topics)` and then run `streamlog queues purge "
        "NAME`. To run jobs again, use a queue with a new name. If you mean the consumer group, rename one of them.",
    ),
    Pitfall(
        "queue-repeats-jobs",
        "A topic has moved to a new queue, which runs the jobs that its former queue has already finished.",
        "To skip them, stop this worker, let the former queue finish the topic, and call purge() on the new queue. "
        'To run them again, pass auto_offset_reset="earliest" to share_group().',
    ),
    Pitfall(
        "failed-jobs-kept",
        "Failed jobs hold up `delete_finished` in a queue that reads their letters, or are left in a former "
        "`dead_letters` topic.",
        "Retry them with `streamlog queues retry NAME`, or discard them with `streamlog queues purge NAME --failed`.",
    ),
    Pitfall(
        "failed-jobs-compacted",
        "Compaction removes a job that has failed before it is retried or becomes a dead letter.",
        "Keep jobs in a topic that is not compacted, or give each job its own key.",
        "job",
    ),
    Pitfall(
        "version-omits-pending-events",
        "A snapshot or an expected version omits the events that a `process` handler has returned in the current "
        "poll.",
        "Pass max_poll_records=1 to process(), which stores each record's events before the next is handled.",
        "read",
    ),
    Pitfall(
        "run-outside-main-thread",
        "Unless the main thread is in a run, SIGTERM kills the runs of other threads in the middle of their "
        "records.",
        "Call one of the runs in the main thread, or install a SIGTERM handler that calls stop() for each.",
        "run",
    ),
)
