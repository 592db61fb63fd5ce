"""The chart of the benchmark shows the medians that it is given."""

from xml.etree import ElementTree

import pytest

from bench.chart import chart, network_chart


def drawn(medians, draw=chart):
    """The texts, and the widths of the rectangles after the background."""
    picture = ElementTree.fromstring(draw(medians))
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


def test_each_round_trip_has_a_panel_with_all_systems():
    near, far = {"cloudverge": {"stream_up": 90}, "sshfs": {"stream_up": 80}}, {"sshfs": {"stream_up": 40}}
    texts, _ = drawn({20: far, 1: near}, network_chart)
    assert (texts[0], texts[6]) == ("Write a large file: 1 ms away", "Write a large file: 20 ms away")
    assert texts[2:6] == ["CloudVerge", "90", "sshfs", "80"]
    assert texts[8:12] == ["CloudVerge", "no result", "sshfs", "40"]


def test_an_unknown_system_gets_no_guarantee():
    texts, _ = drawn({"a<b": {"create": 0}})
    assert "a<b: see the notes of the table" in texts
