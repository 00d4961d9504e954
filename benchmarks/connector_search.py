"""Index a topic in a real OpenSearch server with the search connector and with opensearch-py.

Estimate: validating, copying and sending a document as bytes takes 1 to 2 us. opensearch-py takes Python
objects and serializes them back to JSON, which costs ten times as much. On two cores, the server indexes a
few thousand documents per second with either client.

The clients alternate in sending the same records to one server, because a new server keeps getting faster for
several minutes.
"""

import json
import time
from collections.abc import Callable
from functools import partial
from typing import Any

from benchmarks import common
from benchmarks.harness import Bench, Cell, Contestant, Goal, Metrics, UnavailableError

DOCUMENTS = 40_000
BATCH_DOCUMENTS = 5_000
WORDS = (
    "error",
    "timeout",
    "connection",
    "reset",
    "user",
    "login",
    "payment",
    "retry",
    "cache",
    "miss",
    "shard",
    "commit",
)


def value(number: int) -> bytes:
    message = " ".join(WORDS[number * step % len(WORDS)] for step in range(1, 10))
    fields = {"level": "info", "host": f"web-{number % 20}", "message": message, "ms": number % 900}
    return json.dumps(fields).encode()


def into_opensearch(cell: Cell) -> Metrics:
    """Time both clients on each batch, from having the records until the server responds."""
    try:
        from opensearchpy import OpenSearch, helpers

        from streamlog import connectors
        from tests.integration.connectors.opensearch import home, served
    except ImportError as error:
        raise UnavailableError(f"{error.name} is missing: pip install -e '.[test]' opensearch-py") from error
    if home() is None:
        raise UnavailableError("OpenSearch is missing: run `.ci/systems DIR` and add DIR/bin to PATH")
    with served() as url, common.open_cluster(cell) as cluster:
        cluster.create_topic("lines")
        common.fill(cluster, [(None, value(number)) for number in range(cell.scaled(DOCUMENTS))], "lines")
        sink = connectors.search(f"{url}/streamlog")
        client = OpenSearch(url, timeout=60)

        def bulk_index(records: list[Any]) -> None:
            documents = (
                {
                    "_index": "baseline",
                    "_id": f"{one.partition}-{one.offset}",
                    "_source": json.loads(one.value),
                }
                for one in records
            )
            helpers.bulk(client, documents, chunk_size=BATCH_DOCUMENTS)

        spent = {"": [0.0, 0.0], "opensearch_py_": [0.0, 0.0]}
        count = 0
        with common.reader(cluster, topic="lines") as reader:
            while records := reader.poll(1, max_records=BATCH_DOCUMENTS):
                clients = [("", partial(sink, records)), ("opensearch_py_", partial(bulk_index, records))]
                for name, work in clients if count % 2 else reversed(clients):
                    spent[name] = [sum(pair) for pair in zip(spent[name], timed(work), strict=True)]
                count += len(records)
    found = {}
    for name, (seconds, cpu_seconds) in spent.items():
        found[f"{name}documents_per_s"] = count / seconds
        found[f"{name}processor_us"] = cpu_seconds / count * 1e6
    return found


def timed(work: Callable[[], object]) -> tuple[float, float]:
    """Call `work`, and return the elapsed time and this process's CPU time in seconds."""
    started, cpu_started = time.perf_counter(), time.process_time()
    work()
    return time.perf_counter() - started, time.process_time() - cpu_started


SEARCH = "streamlog"
BENCHES = [
    Bench(
        "documents into OpenSearch",
        "connectors",
        [Contestant(SEARCH, into_opensearch)],
        [
            Goal("processor_us", SEARCH, at_most=0.1, of_metric="opensearch_py_processor_us"),
            Goal("documents_per_s", SEARCH, at_least=1, of_metric="opensearch_py_documents_per_s"),
        ],
        repeats_max=3,
        note="Both clients write to the same OpenSearch server with the same index settings.",
    )
]
