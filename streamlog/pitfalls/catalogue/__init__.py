"""The catalogue of named warnings, with one module per area. The manual's page *Pitfalls* is generated from it."""

from __future__ import annotations

from typing import Final

from streamlog.pitfalls.catalogue import (
    connectors,
    consumers,
    database_sources,
    databases,
    deployments,
    producers,
    schemas,
    sql,
    streams,
    tables,
    testing,
    topics,
    workers,
)

AREAS: Final = {
    "Topics and clusters": topics.PITFALLS,
    "Reading by key and time": tables.PITFALLS,
    "Producers": producers.PITFALLS,
    "Consumers": consumers.PITFALLS,
    "Workers": workers.PITFALLS,
    "Stream processing": streams.PITFALLS,
    "Changes to applications and queries": deployments.PITFALLS,
    "SQL": sql.PITFALLS,
    "Schemas": schemas.PITFALLS,
    "Connectors": connectors.PITFALLS,
    "Databases": databases.PITFALLS,
    "Imported and captured tables": database_sources.PITFALLS,
    "Testing": testing.PITFALLS,
}
"""The declarations under the manual's headings."""

PITFALLS: Final = {pitfall.name: pitfall for pitfalls in AREAS.values() for pitfall in pitfalls}
