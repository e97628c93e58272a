# SPDX-License-Identifier: Apache-2.0
"""Plays the pages of `hocket show` in a browser, and compares what they count with the numbers of
`hocket plan --cost`.
"""

import os
import re
import subprocess
from pathlib import Path

import pytest
from playwright.sync_api import Error
from sample import sample

HOCKET = str(Path(os.environ["HOCKET_LIBRARY"]).parent / "bin/hocket")


def hocket(*args):
    """What the command prints; nothing if it fails."""
    done = subprocess.run([HOCKET, *map(str, args)], capture_output=True, text=True)
    return done.stdout if done.returncode == 0 else ""


# ---- What pages count

# {algorithm: [counts, microseconds]} of a page, given as text. There are 1000 bytes for each rank.
COUNT = """(text => {
    const page = new DOMParser().parseFromString(text, 'text/html');
    const call = JSON.parse(page.querySelector('#call').textContent);
    return Object.fromEntries([...page.querySelectorAll('script.plans')].map(plans => {
        const play = replay(call, plans.dataset.name, plans.textContent);
        play.times = JSON.parse(plans.dataset.times);
        const held = play.states[play.count].flat().filter(cell => cell && cell.needed);
        if (play.adds && held.some(cell => cell.set !== play.everyone)) return [play.name, null];
        const {count, messages, busiest, total, remoteRounds, remote} = play;
        const size = 1000 * call.ranks / play.columns;
        const bytes = [busiest, total, remote].map(blocks => size * blocks);
        return [play.name, [[count, messages, bytes[0], bytes[1], remoteRounds, bytes[2]],
                            timeOf(play, call.model, 1000 * call.ranks)]];
    }));
})"""
ROWS = ("rounds", "messages, busiest rank", "bytes, busiest rank", "bytes, total")
ROWS += ("rounds between hosts", "bytes, busiest host")


def algorithms():
    """{operation: [algorithm]} of all that move data."""
    table = {}
    for line in hocket("info", "algos").splitlines():
        if re.fullmatch(r"\w+", line):
            names = table.setdefault(line, [])
        elif found := re.match(r"  (\w+) ", line):
            names.append(found[1])
    del table["barrier"], table["scan"], table["exscan"]
    return table


def cost(*call):
    """The same as COUNT gives for one algorithm, from `hocket plan --cost`."""
    said = hocket("plan", *call, "--cost")
    if not said:
        return None
    rows = [re.search(rf"^  {row} .*?(\d+)(  \(differs\))?$", said, re.M) for row in ROWS]
    time, unit = re.search(r"estimated time +([\d.]+) (\w+)", said).groups()
    microseconds = float(time) * {"us": 1, "ms": 1e3, "s": 1e6}[unit]
    return [[int(row[1]) if row else 0 for row in rows], microseconds]


def same(one, other):
    """Give or take 2 %, which of rounds and messages is nothing.

    Times are printed to 0.1 us, and a page takes all parts of a vector as equally long.
    """
    if not one or not other:
        return one == other
    pairs = zip([*one[0], one[1]], [*other[0], other[1]])
    return all(abs(a - b) <= max(b / 50, 0.051) for a, b in pairs)


@pytest.mark.parametrize("op, names", algorithms().items(), ids=list(algorithms()))
def test_counts(browser, tmp_path, op, names):
    page = tmp_path / "page.html"
    page.write_text(hocket("show", "all_reduce", "ring"))
    tab = open_page(browser, page)[0]
    calls = sample([["--ranks", ranks] for ranks in range(2, 17)], 4, op)
    calls += sample([["--hosts", f"{half}+{half}"] for half in range(2, 9)], 2, op)
    assert names
    for call in calls:
        counted = tab.evaluate(COUNT, hocket("show", op, *call))
        for name in names:
            assert same(counted.get(name), cost(op, name, *call)), (name, call)
    tab.close()


# ---- Pages as a reader uses them

NEXT_FRAMES = "new Promise(go => requestAnimationFrame(() => requestAnimationFrame(() => go(now))))"
FITS = "document.documentElement.scrollWidth <= innerWidth"
AT_END_OF_ROUND = "plays.some(play => play.schedule.some(({end}) => isNear(end, now)))"
FINISHED = """plays.every(play => {
    const cells = play.states[whereIs(play, now)[0]].flat();
    return cells.filter(cell => cell && cell.done).length === play.wanted;
})"""


def use(tab):
    """Yields what a reader expects, and whether it is so."""
    yield "fits into the window", tab.evaluate(FITS)
    yield "begins at the start", tab.evaluate("now === 0")
    tab.keyboard.press("Space")
    yield "space plays", tab.wait_for_function("now > 0")
    tab.keyboard.press("Space")
    yield "space pauses", tab.evaluate("now") == tab.evaluate(NEXT_FRAMES)
    tab.evaluate("speed = 10")
    tab.keyboard.press("ArrowRight")
    tab.wait_for_function("!playing")
    yield "the right arrow goes to the end of a round", tab.evaluate(AT_END_OF_ROUND)
    reached = tab.evaluate("now")
    tab.keyboard.press("ArrowLeft")
    yield "the left arrow goes back", tab.evaluate("now") < reached
    tab.keyboard.press("End")
    yield "in the end all is finished", tab.evaluate(FINISHED)
    tab.keyboard.press("Home")
    yield "Home goes to the start", tab.evaluate("now === 0")
    for size in (10, 26):
        tab.click(f"#verdict button[value='{size}']")
        yield "a click changes the size", tab.evaluate(f"model.size === 2 ** {size}")
    for slider in tab.locator("#knobs input").all():
        tab.evaluate("Object.assign(model, call.model); change('size', 1024)")
        times = []
        for key in ("Home", "End"):
            slider.press(key)
            times.append(tab.evaluate("horizon()"))
        name = slider.get_attribute("id")
        short, long = reversed(times) if "beta" in name.lower() else times
        yield f"{name} changes the time", 0 < short < long
    for language in ("zh", "en"):
        tab.click("#language")
        yield "a click changes the language", tab.evaluate("words.tag") == language
        yield "fits in every language", tab.evaluate(FITS)
        text = tab.inner_text("main")
        yield "has all words", not re.search("undefined|NaN|null", text)


def open_page(browser, page, width=1200, dark=False):
    """Returns the tab, and a list that collects its errors and its requests for other files."""
    tab = browser.new_page(
        viewport={"width": width, "height": 800},
        is_mobile=width < 600,
        color_scheme="dark" if dark else "light",
    )
    errors, url = [], page.as_uri()
    tab.on("pageerror", lambda error: errors.append(str(error)))
    tab.on("console", lambda message: errors.append(message.text))
    tab.on("request", lambda sent: sent.url == url or errors.append(f"asks for {sent.url}"))
    tab.goto(url)
    return tab, errors


def problems(browser, page, width, dark):
    tab, found = open_page(browser, page, width, dark)
    try:
        if not found:
            found += [f"not so: {what}" for what, true in use(tab) if not true]
    except Error as error:
        found.append(str(error))
    tab.close()
    return found


PAGES = (
    "all_reduce ring --compare-with recursive_doubling",
    "all_reduce --hosts 4+4",
    "all_gather bruck --ranks 5",
    "broadcast --ranks 16 --root 3",
    "all_to_all --ranks 4",
    "reduce_scatter --ranks 3",
    "scatter --ranks 2",
)


def test_wrong_plans(browser, tmp_path):
    """Plans that get stuck are shown up to there, with what is wrong."""
    plans, page = tmp_path / "plans.txt", tmp_path / "page.html"
    text = hocket("plan", "all_reduce", "ring", "--ranks", 4)
    plans.write_text(text.replace("\n  0  send in[3] -> 1", "", 1))
    page.write_text(hocket("show", plans))
    tab, errors = open_page(browser, page)
    tab.keyboard.press("End")
    said = tab.inner_text("#finding")
    moved = tab.evaluate("whereIs(plays[0], now)[0]")
    tab.close()
    assert "wrong. ring: " in said and moved > 0 and not errors


# What is wrong with a page; the text, and what takes its place.
BROKEN = (
    ("a program that fails", r"\nbuild\(\);", "\nbuilt();"),
    ("a picture from elsewhere", "<h1>", "<img src='x.png'><h1>"),
    ("a key that does nothing", "ArrowRight:", "ArrowWrong:"),
    ("a headline that is too wide", "<h1>", "<h1 style='width: 3000px'>"),
)


@pytest.mark.sampled(4)
@pytest.mark.parametrize("width, dark", [(1200, False), (400, True)])
@pytest.mark.parametrize("arguments", PAGES)
def test_page_plays(browser, tmp_path, arguments, width, dark):
    page = tmp_path / "page.html"
    page.write_text(hocket("show", *arguments.split()))
    assert problems(browser, page, width, dark) == []


@pytest.mark.parametrize("what, old, new", BROKEN, ids=[row[0] for row in BROKEN])
def test_planted_fault_is_found(browser, tmp_path, what, old, new):
    page = tmp_path / "page.html"
    text, count = re.subn(old, new, hocket("show", *PAGES[0].split()), count=1)
    page.write_text(text)
    assert count and problems(browser, page, 1200, False)
