"""Records and names that would break a careless page."""

import json

import streamlog
from tests.ui.consoles import MARKUP, avro

VALUES = [
    MARKUP.encode(),
    json.dumps({MARKUP: MARKUP, "nested": [{"a": MARKUP}]}).encode(),
    None,
    b"",
    b"\xff\xfe\x00binary",
    b"\x00\x00\x00\x00\x63 an unknown schema id",
    b"\nline\r\nendings\r",
    "\u202egnp.exe \x1b[31m".encode(),
    b'{"unclosed": ',
    b"[" * 5_000 + b"]" * 5_000,
    b'{"n": 18446744073709551617, "price": 0.10, "big": 1e999}',
    b'{"n": ' + b"9" * 5_000 + b"}",
    b'{"lone": "\\ud800"}',
    b"x" * 900_000,
]
NAME = "../" + MARKUP


def write_hostile(cluster: streamlog.Cluster) -> None:
    """Create the topic `t.json`, and a group, a client, a subject and dead letters with markup in them."""
    cluster.create_topic("t.json", retention_ms=-1)
    with cluster.producer() as producer:
        for value in VALUES:
            headers = [(MARKUP, MARKUP.encode()), ("binary", b"\xff\n"), ("null", None), ("a=b", b"c")]
            producer.send("t.json", value, key=value and value[:90], headers=headers)

    def fail(record: streamlog.Record) -> None:
        raise ValueError(f"{MARKUP} postgresql://shop:hunter2@db/orders")

    group = cluster.consumer_group(NAME, ["t.json"], client_id=MARKUP)
    group.run(fail, dead_letters="dead", stop_at_end=True)
    cluster.schemas.register(NAME, avro([{"name": "a", "type": "string", "doc": MARKUP}]))
