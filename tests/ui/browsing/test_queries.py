"""The SQL console: results, errors, live updates, limits and cancellation."""

import threading
from typing import Any
from urllib.parse import urlencode

import pytest

import streamlog
from streamlog.ui.browsing import queries
from tests.support.waiting import SECONDS_MAX, until
from tests.ui.consoles import Client


def result_of(client: Client, statement: str) -> Any:
    return client.json(client.post("/sql/run", q=statement).location)["result"]


@pytest.fixture(autouse=True)
def clicks(cluster: streamlog.Cluster) -> None:
    cluster.sql(
        "CREATE STREAM clicks (page STRING, ms BIGINT); INSERT INTO clicks VALUES ('/', 1), ('=a', -2), ('/', 3)"
    )


def test_only_the_form_can_run_a_change(cluster: streamlog.Cluster, client: Client) -> None:
    statement = "INSERT INTO clicks VALUES ('/new', 9223372036854775807)"
    assert "Press Run" in client.json("/sql?" + urlencode({"q": statement}))["result"]["error"]["message"]
    location = client.post("/sql/run", q=statement).location
    assert [client.json(location)["result"]["error"] for _ in range(2)] == [None, None]
    assert result_of(client, "SELECT COUNT(*), MAX(ms) FROM clicks")["rows"] == [[4, 2**63 - 1]]
    assert client.json("/sql")["history"][1] == statement


@pytest.mark.parametrize(
    "statement", ["SELECT pagee FROM clicks", "SELECT page FROM clicks WHERE", "SELECT 1 +"]
)
def test_error_is_that_of_the_statement_as_typed(
    cluster: streamlog.Cluster, client: Client, statement: str
) -> None:
    with pytest.raises(streamlog.errors.SqlError) as raised:
        cluster.sql(statement)
    assert result_of(client, statement)["error"]["message"] == str(raised.value)
    client.page("/sql?" + urlencode({"q": statement}), "^</pre>")


def test_large_results_are_truncated_and_say_so(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queries, "ROWS_MAX", 2)
    for statement in (
        "SELECT ms FROM clicks; -- all",
        "SELECT ms FROM (SELECT * FROM clicks LIMIT 9) OFFSET 0",
    ):
        assert "LIMIT 3" in queries.with_limit(statement)
        result = result_of(client, statement)
        assert (result["rows"], result["is_truncated"]) == ([[1], [-2]], True)
        download = client.http.get(f"/sql/export?run={result['run']}")
        assert "result-first-2-rows.csv" in download.headers["Content-Disposition"]
    for statement in ("SELECT 1 LIMIT 5", "SELECT * FROM clicks EMIT CHANGES", "SELECT 1; SHOW TOPICS", ""):
        assert queries.with_limit(statement) is None
    assert not result_of(client, "SELECT 'LIMIT;' FROM clicks WHERE ms > 0")["is_truncated"]


def test_live_result_updates_rows_in_place(cluster: streamlog.Cluster, client: Client) -> None:
    location = client.post(
        "/sql/run", q="SELECT page, COUNT(*) FROM clicks GROUP BY page EMIT CHANGES"
    ).location
    until(lambda: sorted(client.json(location)["result"]["rows"]) == [["/", 2], ["=a", 1]])
    before = client.json(location)["result"]
    cluster.sql("INSERT INTO clicks VALUES ('/', 4)")
    until(
        lambda: (
            client.json(location)["result"]["rows"]
            == [[page, n + (page == "/")] for page, n in before["rows"]]
        )
    )
    assert before["key_columns"] == ["page"]
    client.post("/cancel", job=before["job"])
    until(lambda: not client.json(location)["result"]["is_running"])
    assert cluster.groups == []


def test_slow_query_does_not_block_pages_and_can_be_cancelled(
    cluster: streamlog.Cluster, client: Client
) -> None:
    entered, released = threading.Event(), threading.Event()

    @cluster.sql.function(returns="BIGINT")
    def console_test_wait(value: int) -> int:
        entered.set()
        released.wait(SECONDS_MAX)
        return value

    cluster.sql("INSERT INTO clicks VALUES " + ", ".join(["('/', 1)"] * 2_500))
    location = client.post("/sql/run", q="SELECT SUM(console_test_wait(ms)) FROM clicks").location
    assert entered.wait(SECONDS_MAX)
    job = client.http.get(location.replace("?", ".json?"), headers={"X-Console": "poll"}).json["result"][
        "job"
    ]
    assert "clicks" in client.page("/topics/clicks/options")
    client.post("/cancel", job=job)
    released.set()
    result = client.json(location)["result"]
    assert (result["is_cancelled"], result["rows"], result["error"]) == (True, [], None)


@pytest.mark.parametrize("chart", ["line", "bar"])
def test_results_can_be_charted(client: Client, chart: str) -> None:
    for columns in ("page, ms", "ms", "rowtime, ms, ms * 1e300", "FROM_UNIXTIME(rowtime), ms", "ms, 0"):
        url = "/sql?" + urlencode({"q": f"SELECT {columns} FROM clicks", "chart": chart})
        client.page(url, "Chart of the result")


def test_csv_keeps_numbers_and_disarms_text(client: Client) -> None:
    run = result_of(client, 'SELECT page AS "=x", ms FROM clicks WHERE ms < 0')["run"]
    assert client.http.get(f"/sql/export?run={run}").text == "'=x,ms\r\n'=a,-2\r\n"


def test_infinity_is_not_shown_as_null(client: Client) -> None:
    result = result_of(client, "SELECT CAST('NaN' AS DOUBLE) AS a, ARRAY[CAST('-Infinity' AS DOUBLE)] AS b")
    assert result["rows"] == [["NaN", ["-Infinity"]]]
    assert "-Infinity" in client.http.get(f"/sql/export?run={result['run']}").text


def test_names_are_offered_for_completion(client: Client) -> None:
    assert ["clicks", "stream"] in client.http.get("/sql/names.json").json
    assert ["ms", "bigint"] in client.http.get("/sql/names.json?source=clicks").json
    assert client.http.get('/sql/names.json?source=a";DROP').json == []
