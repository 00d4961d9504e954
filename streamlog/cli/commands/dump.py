"""`streamlog dump`: show the batches stored in a partition's log, including corrupt ones.

The command works while another process owns the directory.
"""

import argparse
from typing import Any, Final

import msgspec

from streamlog.cli.arguments import Commands, add_command, add_partition, whole
from streamlog.cli.opening import partitions_of, reading, topic_of
from streamlog.cli.records.formats import full, record_document
from streamlog.cli.terminal import Terminal, size, when
from streamlog.errors import StreamlogError
from streamlog.errors.wording import plural
from streamlog.format.batch import MAGIC_COLUMNAR, Batch
from streamlog.storage.verification import Dumped

DESCRIPTION: Final = """\
--show selects the level of detail:
  headers   batch headers only, without validating the batch contents
  batches   headers, and whether the CRC matches and the records can be decoded (default)
  records   each batch followed by its records

Control batches, which end a producer's transaction in a partition, are shown as COMMIT or ABORT.
Batches below the log start offset are shown if they have not been deleted yet.
With --json, prints one JSON object per line."""

CODECS: Final = ("none", "gzip", "snappy", "lz4", "zstd")


def add_parser(commands: Commands) -> None:
    """Add `dump`."""
    parser = add_command(commands, "dump", run, "show the stored batches and records of a topic", DESCRIPTION)
    parser.add_argument(
        "topic",
        metavar="TOPIC",
        help="the topic to dump; may be an internal topic such as __consumer_offsets",
    )
    parser.add_argument(
        "--show",
        choices=("headers", "batches", "records"),
        default="batches",
        help="level of detail (default batches)",
    )
    add_partition(parser)
    parser.add_argument(
        "--from", dest="start", type=whole(0), default=0, metavar="OFFSET", help="the first offset to show"
    )
    parser.add_argument("--max", "-n", type=whole(1), metavar="N", help="show at most N batches")


def run(arguments: argparse.Namespace, terminal: Terminal) -> int:
    encode = msgspec.json.Encoder().encode
    shown = corrupt = 0
    with reading(arguments) as cluster:
        topic = topic_of(cluster, arguments.topic, arguments.dir)
        for number in partitions_of(topic, arguments.partition):
            if not terminal.json and len(topic) > 1 and not arguments.partition:
                terminal.line(f"-- {topic.name}-{number}")
            for found in cluster.dump(topic.name, number, arguments.start):
                if arguments.max is not None and shown >= arguments.max:
                    return 0
                shown += 1
                document = describe(found, topic.name, number, arguments.show)
                corrupt += "error" in document
                if terminal.json:
                    if arguments.show == "records":
                        document["records"] = [
                            record_document(r) for r in _records(found, topic.name, number)
                        ]
                    terminal.json_text(encode(document))
                    continue
                terminal.line(_line(document))
                if arguments.show == "records":
                    for record in _records(found, topic.name, number):
                        terminal.out.write(b"    " + full(record) + b"\n")
    if not terminal.json and not shown:
        terminal.note(f"{arguments.topic} has no batches at or after offset {arguments.start}")
    if corrupt:
        terminal.warn(
            f"streamlog: found {plural(corrupt, 'corrupt batch')}; run `streamlog verify --dir "
            f"{arguments.dir}` for details"
        )
    return 0


def describe(found: Dumped, topic: str, number: int, depth: str) -> dict[str, Any]:
    """Describe a batch as a JSON object, which has an `error` key if the batch is corrupt."""
    document: dict[str, Any] = {
        "topic": topic,
        "partition": number,
        "last_offset": found.last_offset,
        "bytes": found.size_bytes,
    }
    header = found.header
    if header is not None:
        document |= {
            "base_offset": header.base_offset,
            "records_count": header.record_count,
            "layout": "columnar" if header.magic == MAGIC_COLUMNAR else f"v{header.magic}",
            "codec": CODECS[header.codec],
            "leader_epoch": header.leader_epoch,
            "base_timestamp": header.base_timestamp,
            "max_timestamp": header.max_timestamp,
            "running_max_timestamp": found.running_max_timestamp,
            "timestamp_type": "LogAppendTime" if header.is_log_append_time else "CreateTime",
            "producer_id": header.producer_id,
            "producer_epoch": header.producer_epoch,
            "base_sequence": header.base_sequence,
            "transactional": header.is_transactional,
            "control": header.is_control,
            "delete_horizon_ms": header.delete_horizon_ms,
            "crc": f"{header.crc:08x}",
            **_marker(found.batch),
        }
    if depth == "headers" and header is not None:
        return document
    error = found.error or _undecodable(found.batch)
    return document | ({"error": error} if error else {"sound": True})


def _marker(batch: Batch | None) -> dict[str, Any]:
    """Return the transaction marker of a control batch as JSON fields."""
    if batch is None or not batch.is_control:
        return {}
    try:
        control = batch.control_record()
    except StreamlogError:
        return {}  # reported when the body is checked
    return {"marker": control.kind.name, "coordinator_epoch": control.coordinator_epoch}


def _undecodable(batch: Batch | None) -> str:
    try:
        if batch is not None:
            batch.control_record() if batch.is_control else batch.columns()
    except StreamlogError as error:
        return str(error)
    return ""


def _records(found: Dumped, topic: str, number: int) -> list[Any]:
    if found.batch is None or found.batch.is_control:
        return []  # the batch's own line shows everything
    try:
        return found.batch.records(topic, number, 0)
    except StreamlogError:
        return []  # the batch's own line shows the error


def _line(document: dict[str, Any]) -> str:
    if "layout" not in document:
        return f"..{document['last_offset']}  {size(document['bytes'])}  no header: {document['error']}"
    parts = [
        f"{document['base_offset']}..{document['last_offset']}",
        plural(document["records_count"], "record"),
        size(document["bytes"]),
        document["layout"] + ("" if document["codec"] == "none" else f" {document['codec']}"),
        f"epoch {document['leader_epoch']}",
        when(document["max_timestamp"]),
        f"crc {document['crc']}",
    ]
    if "marker" in document:
        parts.append(
            f"{document['marker']} of producer {document['producer_id']}/{document['producer_epoch']} coordinator epoch "
            f"{document['coordinator_epoch']}"
        )
    elif document["producer_id"] >= 0:
        parts.append(
            f"producer {document['producer_id']}/{document['producer_epoch']} sequence "
            f"{document['base_sequence']}"
        )
    if "marker" not in document:
        parts += [word for word in ("transactional", "control") if document[word]]
    if "error" in document:
        parts.append(f"CORRUPT: {document['error']}")
    elif "sound" in document:
        parts.append("ok")
    return "  ".join(parts)
