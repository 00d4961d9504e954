"""Law 6: a result depends on what was written, and not on what happened in between.

If records that it needs are gone, it says so.
"""

from streamlog import StreamlogError
from tests.laws.cells import cells
from tests.laws.histories import HISTORIES
from tests.laws.pipelines import PIPELINES, revenue_then


def exists(pipeline, history, backend):
    # A `kafka://` connection can neither clean nor follow a test's clock.
    return backend != "kafka" and (hasattr(PIPELINES[pipeline], "rebuild") or not HISTORIES[history].rebuilds)


@cells(pipeline=PIPELINES, history=HISTORIES, where=exists, sample=24)
def test_result_follows_from_the_writes(pipeline, history, backend, warned, request, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    seed = f"{request.config.option.cells_seed} {request.node.name}"
    steps = [*history.steps(seed), "run"]
    # A view does not inherit its table's minimum compaction lag.
    has_versions = history.keeps_versions and pipeline is not PIPELINES["sql_view_lookup"]
    may_lack_versions = pipeline.expected is revenue_then and history.reads_the_past and not has_versions
    with history.shop(pipeline, backend, seed) as shop:
        for index, step in enumerate(steps):
            try:
                getattr(shop, step)()
            except StreamlogError as error:
                reads_from_start = step in ("rebuild", "narrow") or index == steps.index("run")
                if may_lack_versions and reads_from_start and "compact" in str(error):
                    warned.take()
                    return
                raise
    messages = warned.take()
    if may_lack_versions and any("compact" in message for message in messages):
        return
    # Some sales really are older than their product, which a lookup may point out.
    assert not [message for message in messages if "found no row" not in message or "compact" in message], (
        steps
    )
    # A group whose rows were all deleted may remain, with a sum of 0.
    found = {key: value for key, value in shop.result.items() if value}
    assert found == pipeline.expected(shop), " ".join(steps)
