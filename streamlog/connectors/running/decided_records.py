"""Give a sink the types that later files have decided for CSV rows, so that its columns do not depend on its batches."""

from functools import cache, partial
from itertools import groupby
from operator import attrgetter

from msgspec.structs import replace

from streamlog.client.reading.topic_types import TopicTypes
from streamlog.files.column_types import HEADER, encoded_header, types_of
from streamlog.files.typed_columns import examples
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.record import Headers, Record


def with_decided_types(cluster: Cluster, records: list[Record]) -> list[Record]:
    """Return the records with the present types of the columns that their headers mark as undecided."""
    if not any((types := types_of(record.headers)) and types.undecided for record in examples(records)):
        return records
    topic_types = cache(partial(TopicTypes.of, cluster))
    results: list[Record] = []
    for (topic, headers), run in groupby(records, attrgetter("topic", "headers")):
        decided = _decided_headers(topic_types(topic), headers)
        results += [record if decided is headers else replace(record, headers=decided) for record in run]
    return results


def _decided_headers(topic_types: TopicTypes, headers: Headers) -> Headers:
    types = types_of(headers)
    if types is None or (decided := topic_types.decided(types)) is types:
        return headers
    encoded = encoded_header(decided.specs, decided.marks)
    return tuple((name, encoded if name == HEADER else value) for name, value in headers)
