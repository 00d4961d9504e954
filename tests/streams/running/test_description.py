"""Tests for the diagram of a topology."""

from xml.etree import ElementTree

from streamlog.streams import Streams

SVG = "{http://www.w3.org/2000/svg}"


def test_nodes_do_not_overlap_and_are_below_their_parents(cluster):
    app = Streams(cluster, "app")
    clicks, users = app.stream("clicks", key="str", value="json"), app.table("users", value="json")
    clicks.filter(lambda click: click["ms"] < 5).to("a <fast> & one")
    clicks.join(users, lambda click, user: click).to("enriched")
    clicks.group_by_key().count("counts").to("counts")
    picture = ElementTree.fromstring(app.describe().svg)
    boxes = {}
    for group in picture.iter(f"{SVG}g"):
        box = group.find(f"{SVG}rect")
        boxes[group.find(f"{SVG}title").text.partition("   [")[0]] = (int(box.get("x")), int(box.get("y")))
    assert len(boxes) == len(app.program.topology.nodes) == len(set(boxes.values()))
    assert "to('a <fast> & one')" in boxes
    names = {repr(node): node for node in app.program.topology.nodes}
    assert all(
        boxes[repr(parent)][1] < boxes[name][1] for name, node in names.items() for parent in node.parents
    )
    lines = [path for path in picture.iter(f"{SVG}path") if path.get("marker-end")]
    assert len(lines) == sum(len(node.parents) for node in app.program.topology.nodes)
