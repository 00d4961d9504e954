"""A record that its topic rejects stops the application, because every retry would fail too."""

import pytest

import streamlog
from streamlog import Streams
from streamlog.errors import InvalidRecordError, RecordTooLargeError


@pytest.mark.parametrize(
    ("config", "error"),
    [({"cleanup.policy": "compact"}, InvalidRecordError), ({"max.message.bytes": 100}, RecordTooLargeError)],
)
@pytest.mark.parametrize("exactly_once", [True, False])
def test_rejected_output_record_stops_the_application(config, error, exactly_once):
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("in")
        cluster.create_topic("out", config=config)
        with cluster.producer() as producer:
            producer.send("in", b"x" * 1000)
        app = Streams(cluster, "copy", exactly_once=exactly_once)
        app.stream("in").to("out")
        with pytest.raises(error):
            app.run(stop_at_end=True)
