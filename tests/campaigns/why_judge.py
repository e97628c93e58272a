# SPDX-License-Identifier: Apache-2.0
"""Compares the output of `hocket why` with the answers that why_faults.py accepts."""

from __future__ import annotations

import json
import re
from typing import NamedTuple

from why_faults import Fault

NOBODY, BOTH = "blames nobody", "names both ranks"
EXIT = "calls a sys.exit a missing call until the process ends"
PHRASES = {
    "died": r"\bdied\b",
    "stopped": r"\bstopped\b",
    "unreachable": r"\bunreachable\b",
    "late": r"\blate\b",
    "different_call": r"\bdifferent calls?\b",
    "missing_call": r"\bmissing (a )?call\b",
    "wait_cycle": r"\bwait cycle\b",
}


class Verdict(NamedTuple):
    cause: str  # what the tool said
    complaint: str  # empty if that is right
    names_innocent: bool = False
    answers: int = 1
    has_line: bool | None = None  # None: the fault has none
    partial: str = ""  # how an answer that is not wrong falls short


def read_sentence(sentence: str) -> tuple[str, set[int]]:
    """Returns the first cause that a sentence names, and the ranks that it lists before that."""
    found = [(m.start(), cause) for cause, p in PHRASES.items() if (m := re.search(p, sentence))]
    start, cause = min(found, default=(0, "none"))
    subject = re.sub(r"\(.*?\)|[Jj]ob \w+", "", sentence[:start])  # without host, pid and job
    spans = re.findall(r"(\d+)(?:-(\d+))?", subject)
    return cause, {r for low, high in spans for r in range(int(low), int(high or low) + 1)}


def _complaint(fault: Fault, cause: str, culprits: set[int]) -> str:
    if cause not in fault.accepted:
        return f"says {cause}, not {' or '.join(fault.accepted)}"
    if fault.victims and not culprits & fault.victims:
        return f"names {sorted(culprits)}, not the victim"
    if innocent := culprits - fault.accepted[cause]:
        return f"also names {sorted(innocent)}"
    return ""


def has_line(fault: Fault, text: str, json_text: str) -> bool | None:
    is_judged = fault.cause in ("late", "different_call", "missing_call", "wait_cycle")
    if fault.program == "c" or fault.variant == "before_init":
        return None
    script = fault.scripts[fault.victim]
    faulty = fault.line + (fault.line < len(script) and script[fault.line].name == "defer")
    if not is_judged:
        return f"(line{faulty}.py:" in text if fault.variant == "exception" else None
    for rank in json.loads(json_text)["jobs"][0]["ranks"] if json_text.startswith("{") else []:
        if not (found := re.match(r"line(\d+)", rank["line"] or "")) or rank["line"] not in text:
            continue
        if (rank["rank"], int(found[1])) == (fault.victim, faulty):
            return True
        its, omitted = fault.scripts[rank["rank"]][int(found[1])], fault.call
        counterpart = {"send": "recv", "recv": "send"}.get(omitted.name, omitted.name)
        if fault.cause == "missing_call" and (its.name, its.comm) == (counterpart, omitted.comm):
            return True
    return False


def _judge_last(fault: Fault, text: str, json_text: str) -> Verdict:
    """Requires a right answer in both the JSON and the first line of the text."""
    try:
        jobs = json.loads(json_text)["jobs"]
    except ValueError:
        return Verdict("error", f"no JSON: {json_text[:200].strip()}")
    if len(jobs) != 1:
        return Verdict("error", f"finds {len(jobs)} jobs, not one")
    cause = jobs[0]["cause"]
    is_killed = fault.variant in ("sigkill", "killed_running") and not fault.grace_s
    if is_killed and re.match(rf".* rank {fault.victim} \(.*\) ended first", text):
        return Verdict(cause, "blames a rank" if jobs[0]["culprits"] else "", partial=NOBODY)
    if complaint := _complaint(fault, cause, set(jobs[0]["culprits"])):
        return Verdict(cause, complaint)
    complaint = _complaint(fault, *read_sentence(text.partition("\n")[0]))
    names_both = cause in ("different_call", "missing_call") and len(jobs[0]["culprits"]) > 1
    return Verdict(cause, complaint and f"the first line {complaint}", partial=BOTH * names_both)


def judge(fault: Fault, text: str, json_text: str, earlier: list[str]) -> Verdict:
    """Judges the last answer, and by rule 5 those that were given while the job hung."""
    verdict = _judge_last(fault, text, json_text)._replace(answers=len(earlier) + 1)
    verdict = verdict._replace(has_line=has_line(fault, text, json_text))
    implicated = set().union(*fault.accepted.values())
    is_sys_exit = fault.variant == "exit" and fault.program != "c"
    early_causes = ("late", "missing_call") if is_sys_exit else ("late",)
    for answer in [*earlier, json_text]:
        for found in json.loads(answer)["jobs"] if answer.startswith("{") else []:
            cause, culprits = found["cause"], set(found["culprits"])
            if is_sys_exit and cause == "missing_call" and len(fault.hosts) == len(culprits) == 2:
                verdict = verdict._replace(partial=BOTH)  # rules 1 and 6
                continue
            if culprits - implicated:
                complaint = f"names an innocent rank: {found['summary']}"
                return verdict._replace(complaint=complaint, names_innocent=True)
            is_early = not culprits or (cause in early_causes and culprits <= fault.victims)
            if is_sys_exit and cause == "missing_call":
                verdict = verdict._replace(partial=verdict.partial or EXIT)
            if not is_early and not verdict.complaint and _complaint(fault, cause, culprits):
                verdict = verdict._replace(complaint=f"said earlier: {found['summary']}")
    return verdict
