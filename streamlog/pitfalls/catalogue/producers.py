"""The declarations of the named warnings about producers."""

from __future__ import annotations

from streamlog.pitfalls.catalogue.pitfall import Pitfall

PITFALLS: tuple[Pitfall, ...] = (
    Pitfall(
        "expired-on-arrival",
        "Retention counts from a record's timestamp, so a record that is sent with an old timestamp, or with "
        "one in seconds, is acknowledged and then deleted.",
        "To keep old records, call `alter_config(retention_ms=-1)` on the topic. To date them by their arrival, "
        "omit the timestamp.",
    ),
    Pitfall(
        "subclass-fields-dropped",
        "A declared topic or the serde of a pydantic model was given an instance of a subclass, and readers get "
        "only the fields of the base class.",
        "To keep them, declare a union of the subclasses, as in `serde.json(Opened | Closed)`.",
    ),
    Pitfall(
        "value-changes-when-read",
        "A field of a value that was written to a declared topic is read back with another value. It may be a "
        "secret, be excluded or untyped, hold bytes for a `str`, or be changed again by a validator or "
        "`__post_init__`.",
        "Give the field a type that keeps its value, such as `str` instead of `SecretStr`, `bytes` for bytes, "
        "or `dict[int, int]` instead of `dict`. If it is not meant to be "
        "stored, make it a private attribute of a model, or `field(compare=False)` in a dataclass.",
    ),
    Pitfall(
        "write-outside-transaction",
        "A call that writes without a producer, such as an event store's `append`, is not part of the "
        "transaction around it. An abort does not undo it, and a retry repeats it.",
        "Send the records with the transaction's producer, or return them from the `process` handler. If they "
        "are independent, write them outside the block, or pass exactly_once=False to `process`. To change "
        "several keys of an event store together, use `append_many` without a transaction.",
        "call",
    ),
    Pitfall(
        "log-handler-after-fork",
        "A forked process cannot use its parent's directory unless that is shared, so `LogHandler` drops its records.",
        "Open the directory with shared=True.",
    ),
    Pitfall(
        "tombstones-miss-values",
        "A compacted topic has keys that another partitioner placed, or that are older than its last partitions. "
        "Tombstones then go to other partitions, and the values are never deleted.",
        "Send each tombstone to every partition, with `partition=`.",
    ),
)
