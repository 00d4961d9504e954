"""The kinds of built-in connectors, as the descriptions in `flow_registry` name them."""

from typing import Final

BUILT_IN: Final = {
    "FileSink": "file",
    "FileSource": "files",
    "HttpSource": "HTTP",
    "LakeSink": "data lake",
    "BucketSink": "files in a bucket",
    "MirrorSource": "mirror",
    "PostgresSource": "PostgreSQL CDC",
    "QuerySource": "SQL query",
    "SearchSink": "search index",
    "SqlSink": "SQL database",
    "TableSource": "SQL tables",
    "WebhookSink": "webhook",
}
"""The description of each built-in source and sink, by class name."""
