"""Event stores keep their histories and versions, and their queries and sinks keep their keys."""

import pytest

from streamlog.errors import ConnectorError, VersionConflictError
from tests.promises.archives import WITHOUT_DESCRIPTIONS, archives, execute, extract, open_after
from tests.promises.events import STORES, append_round, run_sinks

KEYS_AS_TEXT = {
    "accounts": STORES["accounts"][1],
    "tickets": [key.to_bytes(8, "big").decode() for key in STORES["tickets"][1]],
    "carts": [f'"{key}"' for key in STORES["carts"][1]],
}
"""The keys as they were read without a description. Another reading would give each key a second row."""
DESCRIBED_KEYS = {
    **KEYS_AS_TEXT,
    "tickets": STORES["tickets"][1],
    "carts": list(map(str, STORES["carts"][1])),
}
WITH_UUIDS_AS_TEXT = ("1fc93dee", "2b51ac24", "4654d721", "6f77554a", "9121895d", "ade8dc3c", "f7d9e60a")
"""The releases whose views have an event store's UUID as a string."""


@pytest.fixture(params=archives("events"), ids=lambda path: path.parent.name)
def archive(request):
    return request.param


@pytest.fixture
def is_described(archive):
    return archive.parent.name not in WITHOUT_DESCRIPTIONS


@pytest.fixture
def cluster(archive, tmp_path, monkeypatch):
    extract(archive, tmp_path)
    monkeypatch.chdir(tmp_path)
    with open_after(2, sync="off") as cluster:
        yield cluster


def test_histories_and_versions_are_kept(cluster):
    for name, (key_format, keys) in STORES.items():
        store = cluster.event_store(name, key=key_format, value="json")
        for number, key in enumerate(keys, 1):
            first, second = history = store.read(key)
            assert (first.key, first.value) == (key, {"cents": 10 * number})
            assert (second.key, second.value) == (key, {"cents": 10 * number + 1})
            assert history.version == second.offset + 1
            with pytest.raises(VersionConflictError):
                store.append(key, [{"cents": 0}], expected=first.offset + 1)
            store.append(key, [{"cents": 5}], expected=history.version)
            assert [event.value for event in store.read(key, after=history.version)] == [{"cents": 5}]


def test_queries_add_to_the_stored_totals(cluster, archive, is_described):
    append_round(cluster, 2)
    expected = dict(DESCRIBED_KEYS if is_described else KEYS_AS_TEXT)
    if archive.parent.name not in WITH_UUIDS_AS_TEXT:
        expected["carts"] = STORES["carts"][1]
    for name, keys in expected.items():
        totals = sorted(map(tuple, cluster.sql(f"SELECT * FROM {name}_totals")))
        assert totals == list(zip(keys, [33, 63, 93, 123], strict=True))


def test_sinks_continue_the_stored_tables(cluster, is_described):
    append_round(cluster, 2)
    if not is_described:  # The tables have one row for each key.
        with pytest.raises(ConnectorError, match="key_ignore=False"):
            run_sinks(cluster)
    run_sinks(cluster, **{} if is_described else {"key_ignore": False})
    for name, keys in KEYS_AS_TEXT.items():
        unquoted = [key.strip('"') for key in keys]  # Unlike a query, a sink decodes a JSON string.
        rows = execute(f"{name}.db", f"SELECT key, cents FROM {name} ORDER BY cents")
        if is_described:  # Each event is a row.
            numbered = enumerate(DESCRIBED_KEYS[name], 1)
            assert rows == [(key, 10 * number + event) for number, key in numbered for event in range(3)]
        else:
            assert rows == list(zip(unquoted, [12, 22, 32, 42], strict=True))
