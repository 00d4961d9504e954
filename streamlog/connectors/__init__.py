"""Connectors that copy data between topics and files, databases or user-defined functions.

    source(position) --(records, next position)--> topic --records--> sink (returns once they are durable)

`worker.py` runs connectors, and `control.py` implements `cluster.connectors`. `running/source_connector.py`
and `running/sink_connector.py` contain the copy loops. Connectors are built on the public client API, so they
work with both a local directory and Apache Kafka.
"""

from streamlog.client.cluster.connectors import ConnectorInfo, Connectors
from streamlog.connectors.databases.query_source import query
from streamlog.connectors.databases.sql_sink import sql
from streamlog.connectors.files.file_options import files
from streamlog.connectors.files.file_sink import file
from streamlog.connectors.files.parquet_sink import parquet
from streamlog.connectors.mirror.mirror_connector import mirror
from streamlog.connectors.running.refusals import Refused
from streamlog.connectors.servers.http_source import http
from streamlog.connectors.servers.search_sink import search
from streamlog.connectors.servers.webhook_sink import webhook
from streamlog.connectors.worker import Status, Worker
from streamlog.errors.redacting import without_passwords
lazy from streamlog.connectors.databases.postgres_source import postgres
lazy from streamlog.connectors.databases.table_source import tables
lazy from streamlog.connectors.log_handler import LogHandler
lazy from streamlog.connectors.running.dead_letters import dead_letters
lazy from streamlog.connectors.running.resending import Resent, pending_letters, resend, resent_filter

__all__ = [
    "ConnectorInfo",
    "Connectors",
    "LogHandler",
    "Refused",
    "Resent",
    "Status",
    "Worker",
    "dead_letters",
    "file",
    "files",
    "http",
    "mirror",
    "parquet",
    "pending_letters",
    "postgres",
    "query",
    "resend",
    "resent_filter",
    "search",
    "sql",
    "tables",
    "webhook",
    "without_passwords",
]
