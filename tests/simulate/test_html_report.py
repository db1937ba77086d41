"""Test that the HTML report is well formed, loads no external resources and escapes all data."""

import random
import re
import xml.dom.minidom

import msgspec
import pytest
from support.simulate.worlds import S, job, world_of

from ffd.simulate.charts import Scale, scale_of, span_text, used_chart, waiting_chart
from ffd.simulate.html_report import page, size_text
from ffd.simulate.record import Recorder
from ffd.simulate.result import OTHERS, PLOTTED_COUNT, Result, SizeWaits, result_of
from ffd.testing.builders import spec, submit, task

EVIL = "<script>alert('x')</script>&\"]]>"


def simulated(projects: list[str], until_ms: int | None = None) -> Result:
    world, _ = world_of(gpu_count=4)
    world.run()
    recorder = Recorder(world)
    rng = random.Random(3)
    world.feed(
        (k * S, submit(job(1 + k % 3, retries=1), project=projects[k % len(projects)]), rng.randrange(90) * S)
        for k in range(80)
    )
    world.run(until_ms)
    return result_of(recorder, "fair", [f"a note {EVIL}"])


@pytest.mark.full
def test_report_is_well_formed_and_self_contained() -> None:
    text = page([simulated(["a", "b"]), msgspec.structs.replace(simulated(["a", "c"]), label="fifo")])
    xml.dom.minidom.parseString(text)
    for word in ("<script", "http:", "https:", "src=", "@import", "url(", "javascript"):
        assert word not in text.replace('xmlns="http://www.w3.org/2000/svg"', ""), word
    assert "default-src 'none'" in text
    assert text.count("<h2>") == 2 and text.count('<svg viewBox="0 0 960') == 6


@pytest.mark.slow
def test_data_is_escaped_everywhere() -> None:
    text = page([simulated([EVIL, "b"])])
    xml.dom.minidom.parseString(text)
    assert "alert('x')" not in text and "<script" not in text
    assert text.count("&lt;script&gt;") > 4  # table, legend, tooltips, note


@pytest.mark.full
def test_tenants_beyond_the_plot_limit_share_one_line() -> None:
    result = simulated([f"p{k:02}" for k in range(20)])
    assert len(result.plot.lines) == PLOTTED_COUNT + 1 and result.plot.lines[-1].tenant == OTHERS
    totals = [sum(line.used[k] for line in result.plot.lines) for k in range(len(result.plot.capacity))]
    assert max(totals) <= 4.01 and abs(sum(totals) * result.plot.bin_s / 3600 - result.total.used_hours) < 0.01
    xml.dom.minidom.parseString(page([result]))


def test_attempts_still_running_at_the_end_are_drawn() -> None:
    result = simulated(["a"], until_ms=40 * S)
    running = [bar for bar in result.gantt if bar.outcome == "running"]
    assert running and all(bar.end_ms == result.end_ms for bar in running)
    assert f"{len(result.gantt)} attempts" in page([result])


def test_empty_result_produces_a_valid_report() -> None:
    world, _ = world_of()
    recorder = Recorder(world)
    xml.dom.minidom.parseString(page([result_of(recorder)]))
    world.feed([(0, submit(spec(task("a"))), 0)])
    world.run()
    xml.dom.minidom.parseString(page([result_of(recorder)]))


@pytest.mark.full
def test_duration_and_size_formatting() -> None:
    spans = [span_text(seconds) for seconds in (0, 0.85, 12, 185, 7_620, 4 * 86_400 + 3 * 3_600)]
    assert spans == ["0ms", "850ms", "12s", "3m05s", "2h07m", "4d03h"]
    waits = simulated(["a"]).total.wait
    assert [size_text(SizeWaits(*size, waits)) for size in ((0, 0), (1, 1), (5, 8), (257, 0))] == [
        "0",
        "1",
        "5-8",
        "257+",
    ]


@pytest.mark.full
def test_compared_results_share_one_scale() -> None:
    """A longer queue or a longer run must also look larger in the charts."""
    short, long = simulated(["a"], until_ms=100 * S), simulated(["a"])
    assert short.end_ms < long.end_ms
    scale = scale_of([short, long])
    assert scale == scale_of([long])
    ticks = [re.findall(r'class="tick"[^>]*>([^<]*)', used_chart(result, {"a": 0}, scale)) for result in (short, long)]
    assert ticks[0] == ticks[1] and len(ticks[0]) > 4


def test_count_axis_has_integer_ticks() -> None:
    result = simulated(["a"])
    for maximum in (1.0, 3.0, 5.0, 7.0, 35.0, 130.0, 192.0):
        chart = waiting_chart(result, {"a": 0}, Scale(60.0, 1.0, maximum))
        levels = [float(text) for text in re.findall(r'text-anchor="end">([^<]*)', chart)]
        assert all(level == int(level) for level in levels) and maximum <= levels[-1] <= 2 * maximum, maximum


def test_wait_is_shown_as_a_dash_without_samples() -> None:
    text = page([simulated(["a"], until_ms=0)])
    assert "<td>0ms</td>" not in text and "<td>-</td>" in text
