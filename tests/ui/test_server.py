"""Access control, read-only mode, error pages and the console's life cycle."""

import ast
import re
import sys
import threading
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import pytest

import streamlog
from streamlog import connectors, errors
from streamlog.client.services import staleness
from tests.support.imports import names_used_at_run_time
from tests.ui.consoles import Client, client_of

UI = Path(streamlog.__file__).parent / "ui"
fetch = build_opener(ProxyHandler({})).open


def rules(client: Client, method: str) -> list[str]:
    found = [rule.rule for rule in client.application.url_map.iter_rules() if method in rule.methods]
    return [rule.replace("<name>", "t") for rule in found if not rule.startswith("/static")]


def test_every_route_requires_the_token(cluster: streamlog.Cluster, client: Client) -> None:
    cluster.create_topic("confidential")
    client.sample()
    stranger = client.application.test_client()
    for method in ("GET", "POST"):
        for path in rules(client, method):
            for query in ("", "?token=", "?token=%C3%A4", f"?token={client.site.form_token}"):
                response = stranger.open(
                    path + query, method=method, data={"form_token": client.site.form_token}
                )
                assert (response.status_code, response.headers.get("Set-Cookie")) == (403, None)
                assert "confidential" not in response.text and client.site.form_token not in response.text


def test_token_becomes_a_strict_cookie_named_by_port(client: Client) -> None:
    browser = client.application.test_client()
    url = f"http://127.0.0.1:4711/topics?q=a&token={client.site.token}"
    response = browser.get(url, headers={"Sec-Fetch-Mode": "navigate"})
    assert response.location == "/topics?q=a"
    assert re.fullmatch(
        r"streamlog-4711=\w{32}; HttpOnly; Path=/; SameSite=Strict", response.headers["Set-Cookie"]
    )
    assert browser.get("http://127.0.0.1:4711/topics").status_code == 200
    assert browser.get("http://127.0.0.1:4712/topics").status_code == 403
    response = browser.get(url, headers={"Sec-Fetch-Mode": "navigate", "Sec-Fetch-Site": "cross-site"})
    assert (response.status_code, response.headers["Refresh"]) == (200, "0; url=/topics?q=a")


@pytest.mark.parametrize("host", ["other.example", "127.0.0.1.other.example", "localhost.example:80", ""])
def test_other_host_names_are_rejected(client: Client, host: str) -> None:
    response = client.http.get(f"/?token={client.site.token}", headers={"Host": host})
    assert response.status_code == 400


@pytest.mark.parametrize(
    ("origin", "site", "status"),
    [("https://other.example", "cross-site", 400), ("null", "same-site", 400), ("null", "same-origin", 200)],
)
def test_other_origins_are_rejected(client: Client, origin: str, site: str, status: int) -> None:
    headers = {"Origin": origin, "Sec-Fetch-Site": site}
    assert client.http.get(f"/topics?token={client.site.token}", headers=headers).status_code == status


def test_every_post_requires_the_form_token(client: Client) -> None:
    for path in rules(client, "POST"):
        for form in ({}, {"form_token": client.site.token}):
            response = client.http.post(path, data=form)
            assert response.status_code == 403 and "form has expired" in response.text


def test_read_only_console_rejects_every_change(cluster: streamlog.Cluster) -> None:
    cluster.create_topic("t")
    with client_of(cluster) as client:
        for path in set(rules(client, "POST")) - {"/cancel", "/sql/run", "/schema/check"}:
            assert "--allow-" in client.post(path, 403, name="t", confirm="t", fault="crash", broker=0).text
        for statement in ("CREATE STREAM s (a INT)", "SELECT 1; INSERT INTO t VALUES ('x')"):
            result = client.json(client.post("/sql/run", q=statement).location)["result"]
            assert "--allow-changes" in result["error"]["message"]
    assert cluster.topics == ["t"] and cluster.topic("t")[0].high_watermark == 0


def test_faults_and_changes_are_separate_permissions(cluster: streamlog.Cluster, client: Client) -> None:
    assert "--allow-faults" in client.post("/brokers/fault", 403, fault="crash", broker=0).text
    with client_of(cluster, allow_faults=True) as faulty:
        assert "--allow-changes" in faulty.post("/topics/create", 403, name="t").text


def test_pages_forbid_inline_code_and_other_origins(client: Client) -> None:
    policy = client.http.get("/").headers["Content-Security-Policy"]
    assert "default-src 'none'" in policy and "unsafe" not in policy
    for template in (UI / "templates").iterdir():
        assert not re.search(
            r"\|\s*safe\b|\sstyle=|<style|<script>|\son[a-z]+=|https?://", template.read_text()
        )


def test_forms_redirect_only_within_the_console(client: Client) -> None:
    for back, location in (("/sql?q=1", "/sql?q=1"), ("//other.example", "/"), ("/\\other.example", "/")):
        assert client.post("/cancel", back=back).location == location


@pytest.mark.parametrize(
    ("url", "status"),
    [
        *(("/nothing", 404), ("/topics/missing/messages", 404), ("/group?name=missing", 404)),
        *(("/schema?subject=missing", 404), ("/flow?node=missing", 404), ("/letters?topic=t", 404)),
        *(("/metrics?mbean=missing", 404), ("/topics/t/download?record=0@5", 404), ("/topics?page=x", 400)),
        *(("/?period=1y", 400), ("/topics?sort=x", 400), ("/topics/t/messages?partition=9", 400)),
        *(("/topics/t/messages?cursor=x", 400), ("/topics/t/messages?from=time&at=noon", 400)),
        *(("/topics/t/messages?from=offset&at=-1", 400), ("/topics/t/messages?key=zz", 400)),
        *(("/topics/t/messages?record=x", 400), ("/topics/t/export?q=WHERE+(", 400)),
        pytest.param("/topics/t/messages?q=" + "x" * 5_000, 400, id="long filter"),
    ],
)
def test_bad_requests_get_a_message(
    cluster: streamlog.Cluster, client: Client, url: str, status: int
) -> None:
    cluster.create_topic("t")
    response = client.http.get(url)
    assert response.status_code == status and "Traceback" not in response.text


def test_oversized_form_is_rejected(client: Client) -> None:
    assert "at most 8.0 MB" in client.post("/sql/run", 413, q="x" * 8_000_001).text


def test_closed_cluster_gets_a_message(cluster: streamlog.Cluster, client: Client) -> None:
    client.site.close()
    cluster.close()
    response = client.http.get("/topics")
    assert response.status_code == 503 and "The cluster is closed" in response.text


def test_unreachable_cluster_is_reported_on_every_page(
    cluster: streamlog.Cluster, client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    def unreachable(*_: object) -> None:
        raise errors.BrokerNotAvailableError("no broker responded")

    cluster.create_topic("t")
    monkeypatch.setattr(type(cluster), "describe_partitions", unreachable)
    client.sample()
    for path in ("/", "/topics", "/groups", "/brokers", "/flow"):
        assert "no broker responded" in client.page(path)
    assert client.json("/")["under_replicated"] is None
    assert client.http.get("/topics/t/messages").status_code == 503


@pytest.mark.parametrize("mode", ["rw", "r"])
def test_console_closes_with_its_cluster(tmp_path: Path, mode: str) -> None:
    streamlog.open(tmp_path / "data").close()
    with streamlog.open(tmp_path / "data", mode=mode) as cluster:
        console = cluster.ui()
        assert console.url.startswith(f"http://127.0.0.1:{console.port}/?token=")
        assert f'href="{console.url}"' in console._repr_html_()
        with fetch(console.url) as response:
            assert b"Overview" in response.read()
        with pytest.raises(errors.ListenerError):
            cluster.ui(console.port)
    assert repr(console) == "<Console closed>"
    assert f"streamlog-http-{console.port}" not in [thread.name for thread in threading.enumerate()]
    console.close()


def test_invalid_arguments_and_a_missing_extra_are_reported(
    cluster: streamlog.Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    for arguments in ({"port": 70_000}, {"allow_changes": "no"}):
        with pytest.raises(errors.ConfigError):
            cluster.ui(**arguments)
    monkeypatch.setitem(sys.modules, "flask", None)
    with pytest.raises(errors.UnsupportedOperationError, match=r"streamlog-embedded\[ui\]"):
        cluster.ui()


def test_console_imports_only_the_public_api() -> None:
    """Threads, clocks and the HTTP server come from `runtime`. Annotations may name any class."""
    public = {"streamlog": [*streamlog.__all__, "connectors"], "streamlog.errors": errors.__all__}
    public["streamlog.pitfalls"] = ["ignored_by"]  # a cluster that it opens ignores the same warnings
    public["streamlog.connectors"] = connectors.__all__
    public["streamlog.core.group.lag"] = ["partition_lag", "partitions_read"]  # a rule without state or I/O
    public["streamlog.values.times"] = ["EPOCH", "epoch_ms", "timestamp_of"]  # likewise
    public["streamlog.values.numbers"] = ["with_finite_numbers"]  # likewise
    public["streamlog.files.column_types"] = ["types_of"]  # likewise
    public["streamlog.values.branches"] = ["TAG", "without_tags"]  # likewise
    public["streamlog.client.recording"] = ["total_of"]  # likewise
    public["streamlog.client.services.letters"] = ["ERROR_HEADER"]  # likewise
    public["streamlog.values.descriptions"] = ["Description", "type_name"]  # likewise
    public["streamlog.values.described_values"] = ["BINARY_FORMATS", "from_text", "readable"]  # likewise
    public["streamlog.client.declarations.descriptions"] = ["declarations_of", "description_of"]
    public["streamlog.client.declarations.typed_input"] = ["TypedInput"]  # shared with the produce command
    public["streamlog.client.handles"] = ["OMITTED"]
    public["streamlog.dates"] = ["date", "datetime"]
    # An export follows the same rule as every other read of a whole table.
    public["streamlog.client.reading.log_follower"] = ["LogFollower"]
    public["streamlog.client.reading.latest"] = ["at_offsets"]
    public["streamlog.client.reading.record_decoder"] = ["records_in"]
    public["streamlog.client.declarations.holds"] = ["describe_holds"]  # shared with the topics command
    public["streamlog.client.services.internals"] = ["component_of", "runtime_of"]  # to cache descriptions
    public["streamlog.client.services.internals"] += ["internal_producer"]  # its sends are not traced
    public["streamlog.client.services.internals"] += ["is_reader", "is_remote"]
    public["streamlog.client.events.reading"] = ["has_key_index", "records_between"]
    public["streamlog.client.services.staleness"] = staleness.__all__  # these accept every kind of cluster
    public["streamlog.client.cluster.queue_reports"] = ["QueueReport", "queue_reports"]
    public["streamlog.client.services.queue_names"] = ["queue_names"]
    public["streamlog.client.queues"] = ["failed_jobs", "listings", "purging"]  # as in the commands
    public["streamlog.client.services.letters"] += ["PREFIX", "STREAMS_PREFIX", "own_headers"]
    public["streamlog.connectors.running.resending"] = ["resend_corrected"]
    public["streamlog.backends.local.opening"] = ["discard_if_unused"]
    checked = 0
    for file in UI.rglob("*.py"):
        tree = ast.parse(file.read_text())
        used = names_used_at_run_time(tree)
        for node in ast.walk(tree):
            if isinstance(node, ast.Import):
                assert not [alias for alias in node.names if alias.name.startswith("streamlog.")], file
            elif isinstance(node, ast.ImportFrom) and re.match(r"streamlog\b(?!\.ui|\.runtime)", node.module):
                names = {
                    one.name for one in node.names if not node.is_lazy or (one.asname or one.name) in used
                }
                assert names <= set(public.get(node.module, ())), file
                checked += 1
    assert checked > 20
