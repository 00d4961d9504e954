"""Compare a program with what earlier versions have stored. This module does no I/O."""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from msgspec.structs import replace

from streamlog.client.declarations.holds import end_of_hold
from streamlog.errors.wording import plural
from streamlog.record import OffsetAndMetadata, TopicPartition
from streamlog.streams.deployment.changes import StoreChange, compare_store, shortened_retention
from streamlog.streams.deployment.findings import ACCEPT, FULL_RESET, REBUILD, Finding, Kind
from streamlog.streams.deployment.manifest import InputPart, Manifest, Offsets, Recorded, StorePart
from streamlog.streams.rows.topology import changelog_topic
from streamlog.streams.tasks.store_signatures import UNFINISHED, difference
lazy from streamlog.streams.deployment.parts import Parts


class TopicFacts(NamedTuple):
    """An existing topic, with the log start offset of each partition."""

    topic_id: str
    first_offsets: tuple[int, ...]

    def as_input(self) -> InputPart:
        """Describe the topic for stores that begin with its first remaining records."""
        firsts = {number: offset for number, offset in enumerate(self.first_offsets) if offset}
        return InputPart(self.topic_id, len(self.first_offsets), firsts)


class Facts(NamedTuple):
    """The state that the cluster holds for one application.

    Attributes:
        members: The number of members in its group.
        committed: The offsets of its group, including those in `restorable`.
        topics: Its inputs, repartition topics and changelogs, as far as they exist.
        waiting: The number of unprocessed offsets in each repartition topic that the program changes or drops.
        written: The internal topics that have had records. It is filled in only if there is no manifest.
        restorable: The offsets that the group has lost since a clean stop recorded them.
        undeleted: For each table, the number of its rows whose tombstones were removed before they were read.
        owners: For an internal topic of the program, the other application that uses it.
    """

    application: str
    recorded: Recorded
    members: int
    committed: Mapping[TopicPartition, int]
    topics: Mapping[str, TopicFacts]
    waiting: Mapping[str, int] = {}
    written: frozenset[str] = frozenset()
    owners: Mapping[str, str] = {}
    restorable: Mapping[TopicPartition, OffsetAndMetadata] = {}
    undeleted: Mapping[str, int] = {}

    def offsets_of(self, topics: tuple[str, ...]) -> Offsets:
        """Return the committed offsets of some topics, omitting zeros."""
        found: Offsets = {}
        for (topic, number), offset in self.committed.items():
            if offset and topic in topics:
                found.setdefault(topic, {})[number] = offset
        return found

    def has_changelog(self, store: str) -> bool:
        return changelog_topic(self.application, store) in self.topics


def known_manifest(parts: Parts, facts: Facts) -> Manifest:
    """Return the manifest with the current signatures, or one for an application that has had no stores yet."""
    manifest, signatures = facts.recorded.manifest, facts.recorded.signatures
    if manifest is not None:
        stores = {
            name: replace(store, signature=signatures.get(name, store.signature))
            for name, store in manifest.stores.items()
        }
        without_none = list(stores) if manifest.without_none is None else manifest.without_none
        return replace(manifest, stores=stores, without_none=without_none)
    inputs = {}
    for topic in {tp.topic for tp in facts.committed} & parts.inputs:
        now = facts.topics[topic].as_input()
        unread = {
            number: first
            for number, first in now.first_offsets.items()
            if (topic, number) not in facts.committed
        }
        inputs[topic] = replace(now, first_offsets=unread)
    moves = {topic: text for topic, text in parts.moves.items() if topic in facts.topics}
    return Manifest(inputs, moves=moves, without_none=[], final_grace_ms=facts.recorded.final_grace_ms)


def next_manifest(parts: Parts, facts: Facts) -> Manifest:
    """Return the manifest for a program that is about to run."""
    known = known_manifest(parts, facts)
    retired = {
        name: retire(store, facts)
        for name, store in known.stores.items()
        if name not in parts.stores and facts.has_changelog(name)
    }
    inputs = dict(known.inputs)
    for topic in parts.inputs:
        current, before = facts.topics[topic].as_input(), inputs.get(topic)
        if before is not None and before.topic_id == current.topic_id:
            if before.partitions != current.partitions:
                first = before.first_partitions or before.partitions
                inputs[topic] = replace(before, partitions=current.partitions, first_partitions=first)
        else:
            inputs[topic] = replace(current, is_complete=before is None)
    for name, store in retired.items():
        if any(known.inputs.get(topic) != inputs.get(topic) for topic in store.inputs):
            retired[name] = replace(store, retired_at=None)
    renames = {old: new for old, new in known.renames.items() if old not in parts.stores}
    changelogs = {name: known.changelogs[name] for name in retired.keys() & known.changelogs.keys()}
    names = {topic.topic_id: name for name, topic in facts.topics.items()}
    partials = {
        topic_id: earlier
        for topic_id, earlier in known.partials.items()
        if topic_id in names
        and any(
            facts.committed.get(TopicPartition(names[topic_id], number), 0) < end
            for number, end in enumerate(earlier[-1].ends)
        )
    }
    stores, outputs = retired | parts.stores, dict(parts.outputs)
    for sink in outputs.keys() & known.outputs.keys():
        others = stores.keys() - {outputs[sink].store}
        earlier_stores = tuple(name for name in known.outputs[sink].writers if name in others)
        outputs[sink] = replace(outputs[sink], earlier_stores=earlier_stores)
    manifest = Manifest(inputs, stores, parts.moves, renames, changelogs, outputs, partials, known.upgraded)
    without_none = list(filter(facts.has_changelog, known.without_none or ()))
    return replace(manifest, without_none=without_none, final_grace_ms=known.final_grace_ms)


def store_changes(parts: Parts, facts: Facts) -> dict[str, StoreChange]:
    """Compare each store that has a new definition, or only a new name, with its predecessor."""
    known = known_manifest(parts, facts)
    stored = {name: store for name, store in known.stores.items() if facts.has_changelog(name)}
    removed = [name for name, store in stored.items() if name not in parts.stores and not store.is_retired]
    changes: dict[str, StoreChange] = {}
    renames: dict[str, str] = {}
    for name, store in parts.stores.items():  # a store comes after those that it is computed from
        if name in stored:
            if stored[name].definition != store.definition and stored[name].signature != UNFINISHED:
                changes[name] = compare_store(parts, name, name, stored[name], renames)
            continue
        candidates = [
            change
            for was in removed
            if was not in renames
            and name not in parts.table_topics
            and stored[was].inputs == store.inputs
            and len(facts.topics[changelog_topic(facts.application, was)].first_offsets)
            == parts.partitions[name]
            and not edited_steps(stored[was].code, store.code)
            and (change := compare_store(parts, name, was, stored[was], renames)).is_safe
            and (not change.removed or (store.is_generated and stored[was].is_generated))
        ]
        if len(candidates) == 1:
            changes[name], renames[candidates[0].was] = candidates[0], name
    return changes


def rebuild_changes(parts: Parts, facts: Facts) -> dict[str, StoreChange]:
    """Return `store_changes`, and also compare each new store with the removed one that has filled its output."""
    known, changes = known_manifest(parts, facts), store_changes(parts, facts)
    for sink in sorted(parts.outputs.keys() & known.outputs.keys()):
        name, was = parts.outputs[sink].store, known.outputs[sink].store
        is_removed = was in known.stores and was not in parts.stores and facts.has_changelog(was)
        if name in changes or name in known.stores or not is_removed:
            continue
        change = compare_store(parts, name, was, known.stores[was], {})
        partitions = len(facts.topics[changelog_topic(facts.application, was)].first_offsets)
        changes[name] = change._replace(can_accept=change.can_accept and partitions == parts.partitions[name])
    return changes


def edited_steps(before: Mapping[str, str], code: Mapping[str, str]) -> list[str]:
    """Return the kinds of the steps whose digests differ."""
    return sorted({label.partition(" ")[0] for label in before.keys() & code if before[label] != code[label]})


def retire(store: StorePart, facts: Facts | None) -> StorePart:
    """Mark a store as retired. Without `facts`, it can return only through a rebuild."""
    if store.is_retired and facts is not None:
        return store
    return replace(store, is_retired=True, retired_at=facts and facts.offsets_of(store.inputs))


def is_same_version(parts: Parts, manifest: Manifest) -> bool:
    """Return whether processes of the program can share the work with those that wrote a manifest."""
    definitions = [
        {name: store.definition for name, store in some.items()} for some in (parts.stores, manifest.active)
    ]
    return definitions[0] == definitions[1] and parts.moves == manifest.moves


def compare(parts: Parts, facts: Facts) -> list[Finding]:
    """Return all differences that matter, whether they are safe or not."""
    if facts.recorded.is_mirrored_in_part:
        problem = (
            "it was running while a mirror copied it, or that mirror has not finished, so its state and output may not "
            "match its offsets. To resume it here, stop it on the source and mirror again"
        )
        return [Finding(Kind.MIRRORED, facts.application, problem, (FULL_RESET,))]
    if (swap := facts.recorded.swap) is not None:
        name = min(swap.sources)
        return [Finding(Kind.UNFINISHED, name, _unfinished(name), (REBUILD,), is_safe=swap.is_automatic)]
    known = known_manifest(parts, facts)
    findings = [
        Finding(Kind.OWNER, topic, f"topic {topic!r} belongs to application {owner!r}; rename one of the two")
        for topic, owner in facts.owners.items()
    ]
    if facts.members and not is_same_version(parts, known):
        return [*findings, other_version(facts.application, "stores or repartition topics")]
    findings += _input_findings(parts, facts, known)
    findings += _position_findings(parts, facts, known)
    findings += _store_findings(parts, facts, known)
    findings += _move_findings(parts, facts)
    if not any(finding.kind is Kind.PARTITIONS for finding in findings):
        findings += _partition_findings(parts, facts)
    return findings


def other_version(application: str, difference: str) -> Finding:
    """Return the finding that a version of the program with some difference has not been stopped."""
    problem = (
        f"another version with different {difference} is running; stop all its processes first. A process that "
        "was killed counts until its session has expired"
    )
    return Finding(Kind.RUNNING, application, problem)


def _unfinished(name: str) -> str:
    return f"store {name!r} is incomplete because its reset was interrupted"


def _kept_stores(parts: Parts, facts: Facts, known: Manifest, topic: str) -> list[str]:
    """Return the stores that hold results computed from a topic."""
    kept = [name for name in parts.stores if name in known.stores and facts.has_changelog(name)]
    return [name for name in kept if topic in parts.stores[name].inputs]


def _input_findings(parts: Parts, facts: Facts, known: Manifest) -> Iterator[Finding]:
    for topic in sorted(parts.inputs & known.inputs.keys()):
        before, now, stores = (
            known.inputs[topic],
            facts.topics[topic],
            _kept_stores(parts, facts, known, topic),
        )
        names = ", ".join(map(repr, stores))
        if before.topic_id != now.topic_id:
            if stores:
                problem = f"topic {topic!r} was deleted and recreated, but {names} still has results from the old one"
                is_table = topic in parts.table_topics.values()
                yield Finding(
                    Kind.RECREATED, topic, problem, (FULL_RESET,) if is_table else (FULL_RESET, ACCEPT)
                )
        elif before.partitions != len(now.first_offsets) and topic in parts.keyed and facts.committed:
            problem = (
                f"topic {topic!r} now has {len(now.first_offsets)} partitions instead of {before.partitions}, so "
                "keys would be separated from their state. No known partitioner explains where they are stored"
            )
            yield Finding(Kind.PARTITIONS, topic, problem, (FULL_RESET,))
        elif stores and (missed := _missed(topic, before, facts)):
            problem = (
                f"{names} would lack {plural(missed, 'record')} that {topic!r} deleted before they were read"
            )
            yield Finding(Kind.GAP, topic, problem, (ACCEPT, FULL_RESET))
        elif stores and before.partitions != len(now.first_offsets) and topic not in parts.keyed:
            problem = (
                f"topic {topic!r} has gained partitions; it is repartitioned, so {names} keeps its state"
            )
            yield Finding(Kind.GROWN, topic, problem, is_safe=True)


def _missed(topic: str, before: InputPart, facts: Facts) -> int:
    """Return the number of offsets that were deleted after the application's position."""
    saved = {(name, number): offset for name, _, number, offset, _ in facts.recorded.position.offsets}
    missed = 0
    for number, first in enumerate(facts.topics[topic].first_offsets):
        tp = TopicPartition(topic, number)
        position = facts.committed.get(tp, saved.get(tp, 0))
        missed += max(0, first - max(position, before.first_offsets.get(number, 0)))
    return missed


def _position_findings(parts: Parts, facts: Facts, known: Manifest) -> Iterator[Finding]:
    position, behind = facts.recorded.position, dict[str, tuple[int, int, int | None]]()
    for topic, topic_id, number, offset, _ in position.offsets:
        committed = facts.committed.get(TopicPartition(topic, number))
        if (
            topic not in parts.inputs
            or facts.topics[topic].topic_id != topic_id
            or (committed or 0) >= offset
        ):
            continue
        if committed is None or _kept_stores(parts, facts, known, topic):
            behind.setdefault(topic, (number, offset, committed))
    if facts.restorable:
        problem = "the committed offsets have expired or were deleted; it resumes from its last clean stop"
        yield Finding(Kind.RESTORED, facts.application, problem, is_safe=True)
    for topic, (number, offset, committed) in behind.items():
        change = "has expired or was deleted" if committed is None else f"was moved back to {committed}"
        problem = (
            f"it had read {topic}-{number} up to offset {offset}{'' if position.is_final else ' or later'}, but "
            f"its committed offset {change}, so records would be counted twice"
        )
        yield Finding(Kind.POSITION, topic, problem, (FULL_RESET, ACCEPT))
    has_results = any(changelog_topic(facts.application, name) in facts.written for name in parts.stores)
    if has_results and not (facts.committed or facts.members or facts.owners):
        problem = "its stores have results, but its committed offsets have expired or were deleted"
        yield Finding(Kind.POSITION, min(parts.inputs), problem, (FULL_RESET, ACCEPT))


def _store_findings(parts: Parts, facts: Facts, known: Manifest) -> Iterator[Finding]:
    changes = store_changes(parts, facts)
    continued = {*parts.stores, *(change.was for change in changes.values())}
    removed = {name: store for name, store in known.active.items() if name not in continued}
    orphans = sorted(
        name for name, store in removed.items() if store.is_generated and facts.has_changelog(name)
    )
    for name, store in parts.stores.items():
        before = known.stores.get(name)
        if before is not None and facts.has_changelog(name):
            yield from _resumed_store(name, parts, known, facts, changes.get(name))
        elif name in changes:
            yield _upgraded(name, changes[name], parts, facts)
        elif not facts.offsets_of(store.inputs) or name in (*parts.table_topics, *known.accepted):
            continue  # there are no earlier records, the table is loaded from its topic, or it may start empty
        elif before is not None and not before.is_retired:
            remedies = (REBUILD,) if parts.tables[name] else (REBUILD, ACCEPT)
            yield Finding(Kind.DELETED, name, f"the changelog of store {name!r} was deleted", remedies)
        elif tables := sorted(parts.tables[name] & (known.stores.keys() | parts.table_topics.keys())):
            problem = f"the new store {name!r} would lack the rows that table {tables[0]!r} already has"
            yield Finding(Kind.OVER_TABLE, name, problem, (REBUILD,))
        elif (successor := known.renames.get(name)) is not None:
            problem = f"store {name!r} would start empty, because {successor!r} has taken over its state"
            was = _predecessor(parts, known, name, [successor])
            yield Finding(Kind.RENAMED, name, problem, (REBUILD, ACCEPT), was=was)
        elif store.is_generated and orphans:
            problem = (
                f"store {orphans[0]!r} is no longer used, and {name!r} would start empty. Both names are generated "
                "from the program, so an edit has probably changed the name; give the store a name of your own"
            )
            yield Finding(
                Kind.RENAMED, name, problem, (REBUILD, ACCEPT), was=_predecessor(parts, known, name, orphans)
            )
        else:
            problem = f"store {name!r} is new, and lacks the records that were read before"
            was = _predecessor(parts, known, name, [old for old in removed if facts.has_changelog(old)])
            yield Finding(Kind.ADDED, name, problem, (REBUILD, ACCEPT), was=was)
    for name in removed:
        yield Finding(
            Kind.REMOVED, name, f"store {name!r} is no longer used; its changelog is kept", is_safe=True
        )


def _predecessor(parts: Parts, known: Manifest, name: str, candidates: list[str]) -> str | None:
    """Return the first unused store whose state a new one could take over."""
    unused = [was for was in candidates if was in known.stores and was not in parts.stores]
    changes = (compare_store(parts, name, was, known.stores[was], {}) for was in unused)
    return next((change.was for change in changes if change.offers_accept), None)


def _upgraded(name: str, change: StoreChange, parts: Parts, facts: Facts) -> Finding:
    # The statement that edits a query has decided about its new aggregates.
    if change.added and not parts.hooks.rebuilds_whole and facts.offsets_of(parts.stores[name].inputs):
        return _extended(name, change)
    effects = [
        f"store {name!r} keeps its state" + ("" if change.was == name else f" from the name {change.was!r}"),
        *(f"{aggregate} is new, and starts empty" for aggregate in change.added),
        *(f"the state of {aggregate} is deleted" for aggregate in change.removed),
    ]
    return Finding(Kind.UPGRADED, name, "; ".join(effects), is_safe=True)


def _extended(name: str, change: StoreChange) -> Finding:
    problem = (
        f"{', '.join(change.added)} is new in store {name!r}, and lacks the records that were read before"
    )
    return Finding(Kind.EXTENDED, name, problem, (REBUILD, ACCEPT) if change.can_accept else (REBUILD,))


def _resumed_store(
    name: str, parts: Parts, known: Manifest, facts: Facts, change: StoreChange | None
) -> Iterator[Finding]:
    store = parts.stores[name]
    before, changelog = known.stores[name], facts.topics[changelog_topic(facts.application, name)]
    topic_id, written = known.changelogs.get(name, (None, 0))
    partitions = written if topic_id == changelog.topic_id else len(changelog.first_offsets)
    if before.signature == UNFINISHED:
        yield Finding(Kind.UNFINISHED, name, _unfinished(name), (REBUILD, FULL_RESET))
    elif {partitions, len(changelog.first_offsets)} != {parts.partitions[name]}:
        needed = (
            len(changelog.first_offsets) if partitions == parts.partitions[name] else parts.partitions[name]
        )
        problem = (
            f"store {name!r} has {plural(partitions, 'partition')}, but the application now needs "
            f"{needed}, so keys would be separated from their state"
        )
        yield Finding(Kind.PARTITIONS, name, problem, (FULL_RESET,))
    elif change is not None and not change.is_safe and change.is_extended and not parts.hooks.rebuilds_whole:
        yield _extended(name, change)
    elif change is not None and not change.is_safe:
        old, new = (before.signature, store.signature)
        how = (
            difference(old, new)
            if old != new
            else shortened_retention(before, store, parts.window_sizes.get(name, 0))
            or f"it had {before.arguments} where this one has {store.arguments}"
        )
        problem = f"store {name!r} was computed by a different program: {how}"
        if change.offers_accept and change.added:
            problem += f". If the state is kept, {', '.join(change.added)} starts empty"
        is_stale = before.is_retired and before.retired_at != facts.offsets_of(store.inputs)
        offers_accept = change.offers_accept and not (is_stale and parts.tables[name])
        yield Finding(Kind.CHANGED, name, problem, (REBUILD, ACCEPT) if offers_accept else (REBUILD,))
    elif count := facts.undeleted.get(name):
        is_trimmed = any(facts.topics[parts.mirrored[name]].first_offsets)  # retention removes rows too
        rows = f"{'up to ' * is_trimmed}{plural(count, 'row')}"
        problem = (
            f"table {name!r} has {rows} whose deletion compaction removed before it was read: "
            + end_of_hold(parts.hooks.kind)
        )
        yield Finding(Kind.UNDELETED, name, problem, (REBUILD,))
    elif before.is_retired and before.retired_at != facts.offsets_of(store.inputs):
        problem = f"store {name!r} {before.flaw or 'lacks the records that versions without it have read'}"
        is_coupled = parts.tables[name] or name in parts.table_topics
        yield Finding(Kind.STALE, name, problem, (REBUILD,) if is_coupled else (REBUILD, ACCEPT))
    else:
        if change is not None:
            yield _upgraded(name, change, parts, facts)
        if steps := edited_steps(before.code, store.code):
            problem = (
                f"the function of a step before store {name!r} has been edited ({', '.join(steps)}), so the store "
                "mixes the results of two versions"
            )
            yield Finding(Kind.EDITED, name, problem, (REBUILD,), is_safe=True)


def _partition_findings(parts: Parts, facts: Facts) -> Iterator[Finding]:
    for topic, needed in parts.move_partitions.items():
        if topic in facts.topics and (count := len(facts.topics[topic].first_offsets)) != needed:
            problem = (
                f"topic {topic!r} has {plural(count, 'partition')}, but the application now needs {needed}"
            )
            yield Finding(Kind.PARTITIONS, topic, problem, (FULL_RESET,))


def _move_findings(parts: Parts, facts: Facts) -> Iterator[Finding]:
    for topic, count in sorted(facts.waiting.items()):
        change = "gives it other records" if topic in parts.moves else "does not read it"
        problem = (
            f"up to {plural(count, 'record')} wait in the repartition topic {topic!r}, and this version {change}; "
            "run the previous version once with stop_at_end=True (--stop-at-end) to process them"
        )
        yield Finding(Kind.WAITING, topic, problem, (ACCEPT,))
