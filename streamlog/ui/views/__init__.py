"""The console's pages, one module for each entry in the navigation."""

from typing import Final

from streamlog.ui.views import (
    brokers,
    connectors,
    flow,
    groups,
    jump,
    letters,
    messages,
    metrics,
    overview,
    queues,
    records,
    schemas,
    sql,
    topics,
)

BLUEPRINTS: Final = tuple(
    module.blueprint
    for module in (
        *(overview, flow, topics, messages, records, sql, schemas),
        *(groups, queues, connectors, letters, brokers, metrics, jump),
    )
)
