"""Find the `declared.traits` of a query's sources, and store those that it cannot derive again."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec

from streamlog.client.declarations.descriptions import description_of
from streamlog.errors import StreamlogError
from streamlog.sql import syntax
from streamlog.sql.columns.topic_source import TopicSource
from streamlog.sql.declared.rewriting import with_declared_values
from streamlog.sql.declared.traits import PLAIN, Traits, described_traits, output_traits, with_inferred_traits
from streamlog.sql.parsing.parser import parse
from streamlog.sql.persistent.catalogue.entries import Catalogue, CatalogueEntry
from streamlog.sql.semantics import LAST_WITHOUT_ZONES, LOST_ZONES
from streamlog.sql.typedefs import Parameters

_TRAITS: Final = " traits"
"""The key of `CatalogueEntry.found` for a query's result. After a name, it is the key for that source."""
_INFERS_TRAITS: Final = " infers traits"
"""The key that marks a query whose state depends on `with_inferred_traits`. Other stored queries compare the text."""


class StatementTraits:
    """The traits of the sources and the result of one statement.

    Attributes:
        found: The entries for `CatalogueEntry.found`.
        result: The traits of the result rows, once the statement has been `rewritten`.
    """

    def __init__(
        self,
        catalogue: Catalogue,
        stored_source: Callable[[CatalogueEntry, syntax.TableReference], TopicSource],
        stored: CatalogueEntry | None,
    ) -> None:
        """`stored` is the entry of the statement, if that comes from the catalogue. See `Planner.traits`."""
        self._catalogue = catalogue
        self._stored_source = stored_source
        self._stored = stored
        self.found: dict[str, str] = {}
        self.result = PLAIN
        self._may_infer = stored is None or _INFERS_TRAITS in stored.found

    def keep_order_of(self, entry: CatalogueEntry) -> None:
        """Compare values as a stored query does, so that repeating its statement keeps its state."""
        self._may_infer = _INFERS_TRAITS in entry.found

    def rewritten(
        self,
        query: syntax.Query,
        topic_of: Callable[[syntax.TableReference], TopicSource],
        parameters: Parameters,
        *,
        is_pull: bool = False,
        joins_text: bool = False,
    ) -> syntax.Query:
        """Return the statement as it must be planned. `topic_of` resolves the name of a source."""

        def source_of(reference: syntax.TableReference) -> tuple[TopicSource, Traits]:
            topic = topic_of(reference)
            traits = self.of_source(reference.name, topic)
            if self._may_infer and (inferred := with_inferred_traits(topic, traits, is_pull)) != traits:
                self.found[_INFERS_TRAITS] = "true"
                return topic, inferred
            return topic, traits

        query, self.result = with_declared_values(
            query,
            source_of,
            parameters,
            is_pull=is_pull,
            is_stored=self._stored is not None,
            joins_text=joins_text,
        )
        self._store(_TRAITS, self.result)
        return query

    def _store(self, key: str, traits: Traits) -> None:
        if traits:
            self.found[key] = msgspec.json.encode(traits).decode()

    def of_source(self, name: str, topic: TopicSource) -> Traits:
        """Return the traits of a source's rows."""
        if topic.reading is not None and topic.reading.description.is_declared:
            return described_traits(topic, topic.reading.description)
        if topic.output_shape is not None:
            return output_traits(topic, topic.output_shape)
        key = name.upper() + _TRAITS
        if self._stored is not None:
            traits = _load(self._stored.found, key)
        elif topic.reading is not None:
            traits = described_traits(topic, topic.reading.description)
        else:
            traits = self._of_result(name, topic) if topic.is_declared else PLAIN
        self._store(key, traits)
        return traits

    def _of_result(self, name: str, topic: TopicSource) -> Traits:
        """Return the traits of a stream or table that a query has created, if this is one."""
        entry = self._catalogue.find(name)
        if entry is None:
            return PLAIN
        if entry.target_class is not None and topic.cluster is not None:
            description = description_of(topic.cluster, topic.name)
            if (
                description is not None
                and description.is_declared
                and (traits := described_traits(topic, description))
            ):
                return traits
        # The entry of an earlier release has no traits for times. If only some rows have zones, none shows one.
        has_zones = entry.semantics_version > LAST_WITHOUT_ZONES and LOST_ZONES not in entry.earlier_rules
        if entry.query and entry.options.is_earlier and has_zones:
            with suppress(StreamlogError):  # A source may have been deleted, or be closed to this user.
                (query,) = parse(entry.query)
                assert isinstance(query, syntax.Query)
                derived = StatementTraits(self._catalogue, self._stored_source, None)
                derived.keep_order_of(entry)
                derived.rewritten(query, partial(self._stored_source, entry), entry.parameters)
                return derived.result
        return result_traits(entry.found)


def result_traits(found: Mapping[str, object]) -> Traits:
    """Return the traits of a query's result rows, given its `CatalogueEntry.found`."""
    return _load(found, _TRAITS)


def _load(found: Mapping[str, object], key: str) -> Traits:
    text = found.get(key)
    return msgspec.json.decode(text, type=Traits) if isinstance(text, str) else PLAIN
