"""The exception that ends a run names the records that were being handled."""

import pytest

from tests.client.groups.runners import fail, opened, run, send


@pytest.mark.parametrize("way", ["run", "process", "aio run", "aio process", "queue", "batches"])
def test_exception_names_its_records(way):
    with opened() as cluster, pytest.raises(ValueError) as caught:
        send(cluster, 3, partitions=[1])
        if way == "queue":
            cluster.share_group("q", ["orders"]).run(fail, on_error="raise", retries=0, stop_at_end=True)
        elif way == "batches":
            cluster.consumer_group("g", ["orders"]).run_batches(fail, stop_at_end=True)
        else:
            run(way, cluster, fail)
    span = "offsets 0 to 2" if way == "batches" else "offset 0"
    assert caught.value.__notes__ == [f"while handling topic 'orders', partition 1, {span}"]
