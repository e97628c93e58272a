#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""Plays the pages of `hocket show` in a browser, and compares what they count with the numbers of
`hocket plan --cost`.

usage: run_show.py BUILD (after `scripts/setup browser`)
"""

import json, re, subprocess, sys, tempfile
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "scripts"))
from browser import Browser

HOCKET = str(Path(sys.argv[1]).resolve() / "bin/hocket")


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
    del table["barrier"]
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

    Times are printed with three digits, and a page takes all parts of a vector as equally long.
    """
    if not one or not other:
        return one == other
    return all(abs(a - b) <= b / 50 for a, b in zip([*one[0], one[1]], [*other[0], other[1]]))


def compare_counts(tab):
    calls = [["--ranks", ranks] for ranks in range(2, 17)]
    calls += [["--hosts", f"{ranks // 2}+{ranks // 2}"] for ranks in range(4, 17, 2)]
    cases = wrong = 0
    for op, names in algorithms().items():
        for call in calls:
            counted = tab.ask(f"{COUNT}({json.dumps(hocket('show', op, *call))})")
            for name in names:
                mine, theirs = counted.get(name), cost(op, name, *call)
                cases += 1
                if not same(mine, theirs):
                    wrong += 1
                    print(f"show: {op} {name} {call}: the page has {mine}, `plan` has {theirs}")
    print(f"show: {cases} calls counted, {wrong} differ")
    return cases > 0 and not wrong


# ---- Pages as a reader uses them

NEXT_FRAMES = "new Promise(go => requestAnimationFrame(() => requestAnimationFrame(() => go(now))))"
FITS = "document.documentElement.scrollWidth <= innerWidth"
WHEN = """new Promise(go => {
    const look = () => %s ? go(true) : requestAnimationFrame(look);
    look();
})"""
AT_END_OF_ROUND = "plays.some(play => play.schedule.some(({end}) => isNear(end, now)))"
FINISHED = """plays.every(play => {
    const cells = play.states[whereIs(play, now)[0]].flat();
    return cells.filter(cell => cell && cell.done).length === play.wanted;
})"""


def use(tab):
    """Yields what a reader expects, and whether it is so."""
    yield "fits into the window", tab.ask(FITS)
    yield "begins at the start", tab.ask("now === 0")
    tab.press("Space")
    yield "space plays", tab.ask(WHEN % "now > 0")
    tab.press("Space")
    yield "space pauses", tab.ask("now") == tab.ask(NEXT_FRAMES)
    tab.ask("speed = 10")
    tab.press("ArrowRight")
    tab.ask(WHEN % "!playing")
    yield "the right arrow goes to the end of a round", tab.ask(AT_END_OF_ROUND)
    reached = tab.ask("now")
    tab.press("ArrowLeft")
    yield "the left arrow goes back", tab.ask("now") < reached
    tab.press("End")
    yield "in the end all is finished", tab.ask(FINISHED)
    tab.press("Home")
    yield "Home goes to the start", tab.ask("now === 0")
    for size in (10, 26):
        tab.ask(f"document.querySelector('#verdict button[value=\"{size}\"]').click()")
        yield "a click changes the size", tab.ask(f"model.size === 2 ** {size}")
    for language in ("zh", "en"):
        tab.ask("document.querySelector('#language').click()")
        yield "a click changes the language", tab.ask("words.tag") == language
        yield "fits in every language", tab.ask(FITS)
        text = tab.ask("document.querySelector('main').innerText")
        yield "has all words", not re.search("undefined|NaN|null", text)


def problems(browser, page, width, dark):
    tab = browser.open(page, width=width, dark=dark)
    found = []
    try:
        found += [f"not so: {what}" for what, true in use(tab) if not true]
    except RuntimeError as error:
        found.append(str(error))
    tab.close()
    return found + tab.errors + [f"asks for {address}" for address in tab.requests[1:]]


PAGES = (
    "all_reduce ring --compare-with recursive_doubling",
    "all_reduce --hosts 4+4",
    "all_gather bruck --ranks 5",
    "broadcast --ranks 16 --root 3",
    "all_to_all --ranks 4",
    "reduce_scatter --ranks 3",
    "scatter --ranks 2",
)


def show_wrong_plans(browser, folder):
    """Plans that get stuck are shown up to there, with what is wrong."""
    plans, page = folder / "plans.txt", folder / "page.html"
    text = hocket("plan", "all_reduce", "ring", "--ranks", 4)
    plans.write_text(text.replace("\n  0  send in[3] -> 1", "", 1))
    page.write_text(hocket("show", plans))
    tab = browser.open(page)
    tab.press("End")
    said = tab.ask("document.querySelector('#finding').innerText")
    moved = tab.ask("whereIs(plays[0], now)[0]")
    errors = tab.errors
    tab.close()
    print(f"show: plans that are wrong: {said!r}, {moved} rounds, errors: {errors}")
    return bool(said) and moved > 0 and not errors


# What is wrong with a page; the text, and what takes its place.
BROKEN = (
    ("a program that fails", r"\nbuild\(\);", "\nbuilt();"),
    ("a picture from elsewhere", "<h1>", "<img src='http://127.0.0.1:9/x.png'><h1>"),
    ("a key that does nothing", "ArrowRight:", "ArrowWrong:"),
    ("a headline that is too wide", "<h1>", "<h1 style='width: 3000px'>"),
)


def play_pages(browser, folder):
    fine = True
    page = folder / "page.html"
    for args in PAGES:
        page.write_text(hocket("show", *args.split()))
        for width, dark in ((1200, False), (400, True)):
            found = problems(browser, page, width, dark)
            fine = fine and not found
            print(f"show: {args}, {width} pixels, dark {dark}: {'; '.join(found) or 'plays'}")
    whole = hocket("show", *PAGES[0].split())
    for what, old, new in BROKEN:
        text, count = re.subn(old, new, whole, count=1)
        page.write_text(text)
        found = count and problems(browser, page, 1200, False)
        fine = fine and bool(found)
        print(f"show: {what}: {'is found' if found else 'IS NOT FOUND'}")
    return fine


def main():
    sys.stdout.reconfigure(line_buffering=True)
    with tempfile.TemporaryDirectory() as folder, Browser() as browser:
        page = Path(folder) / "page.html"
        page.write_text(hocket("show", "all_reduce", "ring"))
        counted = compare_counts(browser.open(page))
        played = play_pages(browser, Path(folder))
        return 0 if show_wrong_plans(browser, Path(folder)) and played and counted else 1


if __name__ == "__main__":
    sys.exit(main())
