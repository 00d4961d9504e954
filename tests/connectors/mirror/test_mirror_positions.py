"""The positions that a mirror stores in its target."""

from streamlog import Cluster
from streamlog.connectors.mirror.mirror_positions import RANGE_OFFSETS, Place, Point, Positions

PLACE = Place("orders", "1", "2", 0)


def test_first_point_and_last_point_of_each_range_are_kept(cluster: Cluster) -> None:
    positions = Positions(cluster, "id")
    positions.load()
    assert positions.newest(PLACE) is None and cluster.topics == []
    positions.ensure_topic()
    positions.ensure_topic()
    points = [
        Point(3, 0),
        Point(7, 4),
        Point(9, 5),
        Point(RANGE_OFFSETS, 80),
        Point(RANGE_OFFSETS + 5, 90),
    ]
    with cluster.producer(transactional_id=positions.topic) as producer:
        for point in points:
            with producer.transaction():
                positions.send(producer, {PLACE: point})
            positions.cache({PLACE: point})
        aborted = producer.transaction()
        with aborted:
            positions.send(producer, {PLACE: Point(99_999, 9)})
            aborted.abort()
    reloaded = Positions(cluster, "id")
    reloaded.load()
    for instance in (positions, reloaded):
        assert instance.newest(PLACE) == points[-1] and instance.topics == {"orders"}
        assert [
            instance.at_or_before(PLACE, offset).source
            for offset in (0, 3, 8, 9, 5000, 10_003, 10_005, 99_999)
        ] == [*(3, 3, 3, 9, 9, 9, 10_005, 10_005)]
    assert reloaded.newest(Place("orders", "1", "3", 0)) is None, "a recreated target topic has no position"
