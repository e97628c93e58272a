# SPDX-License-Identifier: Apache-2.0
"""Opens pages of `hocket trace --html` in a browser, and checks what a reader sees.

As a program, with the name of a PNG file, it draws that picture for the manual.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import sync_playwright
from trace_files import COUNTER, PHASE, SPAN, Rank, write

BUILD = Path(os.environ["HOCKET_LIBRARY"]).parent
STEPS, DELAY_MS = 8, 60

TABLE = "table => [...table.rows].slice(1).map(row => [...row.cells].map(cell => cell.innerText))"
# The share of a row's pixels that have the color of a state.
PAINTED = """([number, state]) => {
    const probe = new OffscreenCanvas(1, 1).getContext('2d');
    probe.fillStyle = getComputedStyle(canvas).getPropertyValue(`--${state}`);
    probe.fillRect(0, 0, 1, 1);
    const read = source => new Uint32Array(source.data.buffer), row = rows[number];
    const [color] = read(probe.getImageData(0, 0, 1, 1));
    const copy = new OffscreenCanvas(plotWidth(), row.strip).getContext('2d');
    copy.drawImage(canvas, -LEFT, -row.y);
    const pixels = read(copy.getImageData(0, 0, plotWidth(), row.strip));
    return pixels.filter(pixel => pixel === color).length / pixels.length;
}"""


def hocket(folder: Path, *args: object, **env: str) -> str:
    command = [str(word) for word in (BUILD / "bin/hocket", *args)]
    return subprocess.check_output(command, cwd=folder, env={**os.environ, **env}, text=True)


def trace_straggler(folder: Path) -> None:
    """Traces four ranks on slow links, of which rank 3 is late in every step."""
    launch = ["run", "-n", 4, "--transport", "tcp", "--pace", "1gbit", "--timeout", 120, "--"]
    model = f"steps={STEPS} layers=4 kib=1024 forward_ms=40 backward_ms=80 spans=1"
    straggler = f"regular=1 slow_from=3 slow_ms={DELAY_MS}"
    job = [BUILD / "tests/training_rank", *model.split(), *straggler.split()]
    hocket(folder, *launch, *job, HOCKET_TRACE="t")


def milliseconds(text: str) -> float:
    number, _, unit = text.partition(" ")
    return float(number) * {"": 0, "ns": 1e-6, "µs": 1e-3, "ms": 1, "s": 1e3}[unit]


def late_ranks(ranks: int, late: int, steps: int) -> list[Rank]:
    """In each step of 10 ms, all but one rank wait for 3 ms, and transfer takes 1 ms."""
    job = [Rank() for _ in range(ranks)]
    for number, rank in enumerate(job):
        rank.operation("all_reduce", 0, 0.001)
        for at in range(0, 10 * steps, 10):
            rank.operation("all_reduce", at + (9 if number == late else 6), at + 10)
    return job


@pytest.fixture
def open_page(browser: Any, tmp_path: Path) -> Iterator[Callable[..., Any]]:
    """Opens the page of the trace tmp_path/t. Any message or further request fails the test."""
    errors: list[str] = []
    tabs: list[Any] = []

    def open_page(*options: str, width: int = 1200, scheme: str = "light") -> Any:
        (tmp_path / "report").write_text(hocket(tmp_path, "trace", "t", "--html", *options))
        tab = browser.new_page(viewport={"width": width, "height": 900}, color_scheme=scheme)
        tabs.append(tab)
        url = (tmp_path / "t/trace.html").as_uri()
        tab.on("pageerror", lambda error: errors.append(str(error)))
        tab.on("console", lambda message: errors.append(message.text))
        tab.on("request", lambda sent: None if sent.url == url else errors.append(sent.url))
        tab.goto(url)
        assert not re.search("undefined|NaN|null|Infinity", tab.inner_text("main"))
        assert tab.evaluate("document.documentElement.scrollWidth <= innerWidth")
        return tab

    yield open_page
    for tab in tabs:
        tab.close()
    assert errors == []


def point_at(tab: Any, row: int, time_ms: float) -> str:
    """Moves the pointer there, and returns the tooltip."""
    box = tab.locator("#timeline").bounding_box()
    x, y = tab.evaluate(f"[xOf({1e6 * time_ms}), rows[{row}].y + 1]")
    tab.mouse.move(box["x"] + x, box["y"] + y)
    return str(tab.inner_text("#tooltip"))


def test_planted_straggler(open_page, tmp_path):
    trace_straggler(tmp_path)
    tab = open_page("--link", "1gbit")
    report = (tmp_path / "report").read_text()
    finding = tab.inner_text("main > :first-child")
    assert f"# {finding}" == report.splitlines()[0]
    assert finding.endswith("was waiting for rank 3."), finding
    assert not tab.is_visible("#partial")
    waits = [milliseconds(text or "0") for text in tab.locator("#matrix div").all_inner_texts()]
    for row in range(3):
        assert waits[4 * row + 3] / STEPS / DELAY_MS == pytest.approx(1, abs=0.3)
    late = tab.eval_on_selector("#late", TABLE)[0]
    assert late[0] == "3"
    assert milliseconds(late[2]) / sum(waits[3::4]) == pytest.approx(1, abs=0.01)
    overlap, rates = (tab.eval_on_selector(name, TABLE) for name in ("#overlap", "#rates"))
    reported = [line.split() for line in report.split("\n\n")[1].splitlines()[1:]]
    for rank in range(4):
        cells = [*overlap[rank + 1][:4], rates[rank + 1][3]]
        shown = [float(text.split()[0]) for text in cells]
        assert shown == [float(reported[rank][i]) for i in (0, 3, 5, 4, 8)]
        waiting = float(overlap[rank + 1][4].split()[0]) / 100
        assert tab.evaluate(PAINTED, [rank, "wait"]) == pytest.approx(waiting, abs=0.03)
    sizes = tab.eval_on_selector("#sizes", TABLE)
    assert [row[:3] for row in sizes] == [["all_reduce", "1 MiB", f"{4 * STEPS}"]]
    assert "rank 3" in tab.locator("#checks .problem").all_inner_texts()[0]


def test_training_steps(open_page, tmp_path):
    ranks = [Rank(), Rank()]
    for number, rank in enumerate(ranks):
        for at in range(1000, 2000, 100):
            loaded = at + 10 + 40 * number
            rank.event(COUNTER, b"step", (at, at))
            rank.event(PHASE, b"input", (at, loaded))
            rank.event(PHASE, b"forward and backward", (loaded, at + 80))
            rank.operation("all_reduce", loaded + 25, at + 80)
            rank.event(PHASE, b"optimizer", (at + 80, at + 100))
    write(tmp_path / "t", ranks, 3000)
    tab = open_page()
    widths = "bars => bars.map(bar => [...bar.children].map(part => parseFloat(part.style.width)))"
    _, first, second = tab.eval_on_selector_all("#steps .bar", widths)
    assert first == pytest.approx([10, 25, 20, 0, 5, 40, 0], abs=0.01)
    assert second == pytest.approx([50, 25, 20, 0, 5, 0, 0], abs=0.01)
    assert tab.inner_text("#part-input") == "30.0 %"
    assert open_page(width=400).is_visible("#steps")


def test_zoom_and_tooltip(open_page, tmp_path):
    write(tmp_path / "t", late_ranks(2, 1, 10), 100)
    tab = open_page()
    assert re.search("waiting for rank 1\nall_reduce, ring, 8 B, 4", point_at(tab, 0, 57))
    assert point_at(tab, 1, 57).endswith("computing")
    point_at(tab, 0, 56.5)
    tab.mouse.down()
    point_at(tab, 0, 58.5)
    tab.mouse.up()
    assert tab.evaluate(PAINTED, [0, "wait"]) > 0.99
    tab.click("text=Reset")
    whole = "0.000 s to 0.100 s"
    assert tab.inner_text("#range") == whole
    tab.click("[aria-label='Zoom in']")
    assert tab.inner_text("#range") == "0.0250 s to 0.0750 s"
    tab.press("#timeline", "ArrowRight")
    assert tab.inner_text("#range") == "0.0375 s to 0.0875 s"
    point_at(tab, 0, 50)
    tab.keyboard.down("Control")
    tab.mouse.wheel(0, 1000)
    tab.locator("#range", has_text=whole).wait_for()


@pytest.mark.parametrize("ranks, steps, row", [(64, 600, 37), (300, 20, 12)])
def test_large_traces(open_page, tmp_path, ranks, steps, row):
    write(tmp_path / "t", late_ranks(ranks, 37, steps), 10 * steps)
    tab = open_page()
    assert "waiting for rank 37" in tab.inner_text("h1")
    assert "averaged" in tab.inner_text("#resolution")
    tab.evaluate("showRange(0, 0, 1e8)")
    assert tab.evaluate(PAINTED, [0, "wait"]) == pytest.approx(0.3, abs=0.03)
    assert "waiting for a rank" in point_at(tab, 0, 57.5)
    tab.locator("#matrix div").nth(row).hover()
    assert re.search("waited .* for (rank 37|ranks 36.38)$", tab.inner_text("#tooltip"))
    assert tab.locator("#overlap tr:visible").count() == 11
    tab.click("#overlap + button")
    assert tab.locator("#overlap tr:visible").count() == ranks + 2


def test_dark_and_narrow(open_page, tmp_path):
    write(tmp_path / "t", late_ranks(4, 1, 10), 100)
    for scheme, width in ("light", 380), ("dark", 380), ("dark", 1600):
        tab = open_page(width=width, scheme=scheme)
        paper = tab.evaluate("getComputedStyle(document.body).backgroundColor")
        assert (int(re.findall(r"\d+", paper)[0]) < 64) == (scheme == "dark")
        assert tab.evaluate(PAINTED, [0, "wait"]) == pytest.approx(0.3, abs=0.05)


def test_names_stay_text(open_page, tmp_path):
    name = "</script><img src=x onerror=a()>"
    job = late_ranks(2, 0, 1)
    job[0].host = name.encode()
    job[0].event(SPAN, name.encode(), (0, 10))
    write(tmp_path / "t", job, 10)
    tab = open_page()
    assert point_at(tab, 0, 5).count(name) == 2
    assert name in tab.inner_text("#late")
    assert tab.locator("img").count() == 0


def test_partial_trace(open_page, tmp_path):
    files = write(tmp_path / "t", late_ranks(3, 1, 10), 100)
    files[0].unlink()
    files[1].write_bytes(files[1].read_bytes()[:128])
    shown = open_page("--partial").inner_text("#partial")
    assert "Partial trace: 1 file missing, 1 file without an end" in shown


def test_empty_trace(open_page, tmp_path):
    write(tmp_path / "t", [Rank()], 0)
    assert open_page().inner_text("h1") == "No finding: the trace has no completed operation."


def draw_picture(browser: Any, picture: str) -> None:
    with tempfile.TemporaryDirectory() as work:
        trace_straggler(Path(work))
        hocket(Path(work), "trace", "t", "--html", "--link", "1gbit")
        page = (Path(work) / "t/trace.html").read_text(encoding="utf-8")
    tab = browser.new_page(viewport={"width": 1100, "height": 600})
    tab.set_content(re.sub('"host":"[^"]*"', '"host":"node0"', page))
    matrix = tab.locator("section", has=tab.locator("#matrix")).bounding_box()
    clip = {"x": 0, "y": 0, "width": 1100, "height": matrix["y"] + matrix["height"] + 20}
    tab.screenshot(path=picture, full_page=True, clip=clip)


if __name__ == "__main__":
    with sync_playwright() as playwright:
        draw_picture(
            playwright.chromium.launch(executable_path=os.environ["CHROMIUM"]), sys.argv[1]
        )
