"""The chart of the benchmark shows the medians that it is given."""

from xml.etree import ElementTree

import pytest

from bench.chart import chart


def drawn(medians):
    """The texts, and the widths of the rectangles after the background."""
    picture = ElementTree.fromstring(chart(medians))
    widths = [float(rect.attrib["width"]) for rect in picture.findall("{*}rect")]
    return [text.text for text in picture.findall("{*}text")], widths[1:]


def test_bars_are_proportional_and_ours_is_first():
    texts, widths = drawn({"moosefs-g2": {"untar": 2000}, "cloudverge": {"untar": 500}})
    assert texts[:6] == [
        "Unpack a source tree",
        "files/s, more is better",
        "CloudVerge",
        "500",
        "MooseFS",
        "2,000",
    ]
    assert widths[1] == pytest.approx(4 * widths[0], rel=0.01)
    assert "MooseFS: two copies, not flushed" in texts


def test_a_missing_result_is_not_drawn_as_the_best_latency():
    texts, _ = drawn({"cloudverge": {"fsync_4k_p50": 5.5}, "seaweedfs": {}})
    assert texts[1:6] == ["ms, less is better", "CloudVerge", "5.5", "SeaweedFS", "no result"]


def test_an_unknown_system_gets_no_guarantee():
    texts, _ = drawn({"a<b": {"create": 0}})
    assert "a<b: see the notes of the table" in texts
