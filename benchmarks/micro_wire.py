"""Time the decoding and encoding of the Kafka protocol messages that a listener handles most often.

    python benchmarks/micro_wire.py

Each result is CPU time in the best of nine rounds. Batches are 110 kB and are never copied. A Fetch covers 50
partitions, and a Metadata response describes 100 topics with 10 partitions each.

Estimate on CPython 3.11: a dict of ten fields takes 0.2 us, a run of numbers 0.15 us and a string 0.1 us.
"""

import time
from collections.abc import Callable, Iterator
from typing import Any

from streamlog.wire.protocol.codec import (
    decode_request,
    decode_response,
    encode_request,
    encode_response,
    read_request_header,
)

PRODUCE, FETCH, METADATA = 0, 1, 3
PARTITIONS, TOPICS = 50, 100
BATCH = bytes(110_000)


def best_us(function: Callable[[], object]) -> float:
    """Return the microseconds per call in the best of nine rounds of about 5 ms each."""
    start = time.process_time_ns()
    function()
    calls = max(1, 5_000_000 // max(1, time.process_time_ns() - start))
    best = float("inf")
    for _ in range(9):
        start = time.process_time_ns()
        for _ in range(calls):
            function()
        best = min(best, (time.process_time_ns() - start) / calls)
    return best / 1000


def request_decoder(key: int, version: int, message: dict[str, Any]) -> Callable[[], object]:
    """Return a function that decodes a request frame as a listener does."""
    frame = encode_request(key, version, 1, "rdkafka", message)[4:]

    def read() -> object:
        header = read_request_header(frame)
        return decode_request(header.api_key, header.version, frame, header.body_at)

    return read


def rows() -> Iterator[tuple[str, float]]:
    """Yield the name and microseconds per call of each operation."""
    partition = {"index": 0, "records": BATCH}
    produce = {"acks": -1, "topic_data": [{"name": "orders", "partition_data": [partition]}]}
    yield "decode Produce v9 request", best_us(request_decoder(PRODUCE, 9, produce))
    written = [{"name": "orders", "partition_responses": [{"index": 0, "base_offset": 5}]}]
    yield (
        "encode Produce v9 response",
        best_us(lambda: encode_response(PRODUCE, 9, 1, {"responses": written})),
    )

    requested = [{"partition": number, "fetch_offset": 5} for number in range(PARTITIONS)]
    topics = [{"topic": "orders", "partitions": requested}]
    yield "decode Fetch v12 request", best_us(request_decoder(FETCH, 12, {"topics": topics}))
    found = [
        {"partition_index": number, "high_watermark": 5, "last_stable_offset": 5, "records": BATCH}
        for number in range(PARTITIONS)
    ]
    fetched = {"responses": [{"topic": "orders", "partitions": found}]}
    yield "encode Fetch v12 response", best_us(lambda: encode_response(FETCH, 12, 1, fetched))

    replicas = [0, 1, 2]
    partitions = [
        {"partition_index": number, "leader_id": 0, "replica_nodes": replicas, "isr_nodes": replicas}
        for number in range(10)
    ]
    metadata = {"topics": [{"name": f"topic-{number}", "partitions": partitions} for number in range(TOPICS)]}
    yield "encode Metadata v12 response", best_us(lambda: encode_response(METADATA, 12, 1, metadata))
    frame = b"".join(encode_response(METADATA, 12, 1, metadata))[4:]
    yield "decode Metadata v12 response", best_us(lambda: decode_response(METADATA, 12, frame))


def main() -> None:
    """Print one line per operation."""
    for name, us in rows():
        print(f"{name:34}{us:10.1f} us")


if __name__ == "__main__":
    main()
