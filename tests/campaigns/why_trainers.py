# SPDX-License-Identifier: Apache-2.0
"""Checks `hocket why` on Lightning, Transformers and Accelerate programs with common bugs.

    scripts/with_torch build tests/campaigns/why_trainers.py [--only lightning-log ...] [--verbose]

Each job has a terminal, on which Ctrl-C is typed unless an error has ended it. `why` is asked
before and after the end. The first ten lines of both answers must name the function or phase.
The exit code is 1 if they do so in fewer than 90 % of the jobs, or if any blames an innocent rank.
"""

from __future__ import annotations

import argparse
import json
import os
import sys
import sysconfig
import time
from pathlib import Path
from typing import Any, NamedTuple

ROOT = Path(__file__).resolve().parents[2]
sys.path[1:1] = [str(ROOT / "tests/support"), str(ROOT / "tests/python/clients")]

import clients  # noqa: E402
from job import Job, run, wait_until  # noqa: E402

REQUIRED_PERCENT = 90
HANG_S = 3
TIMEOUT_S = 180
BUILD = Path(os.environ["HOCKET_LIBRARY"]).parent


class Case(NamedTuple):
    trainer: str
    bug: str
    victim: int | None = None
    words: str = ""
    ranks: int = 2
    strategy: str = "ddp"

    def __str__(self) -> str:
        return f"{self.trainer}-{self.bug}" + self.strategy.removeprefix("ddp")


CASES = [
    Case("lightning", "log", 0, "evaluation_loop.on_run_end"),
    Case("lightning", "checkpoint", 0, "on_validation_end"),
    Case("lightning", "metric", 0, "on_train_epoch_end", ranks=3),
    Case("lightning", "stop", 0, "on_train_epoch_end"),
    Case("lightning", "upload", 0, "on_save_checkpoint"),
    Case("lightning", "upload", 0, "on_save_checkpoint", strategy="ddp_spawn"),
    Case("lightning", "worker", 1, "DataLoader worker"),
    Case("lightning", "exception", 1, "KeyError: 'label' (lightning_job.py:", strategy="ddp_spawn"),
    Case("lightning", "exception", 1, "KeyError: 'label' (lightning_job.py:", strategy="ddp_fork"),
    Case("transformers", "tokenize", 0, "in tokenize"),
    Case("transformers", "metrics", 1, "in compute_metrics"),
    Case("transformers", "log", 1, "_maybe_log_save_evaluate", ranks=3),
    Case("transformers", "predict", 0, "on_evaluate"),
    Case("transformers", "evaluate", 0, "trainer.evaluate"),
    Case("accelerate", "skip", 1, "train_epoch"),
    Case("accelerate", "validate", 0, "validate"),
    Case("accelerate", "shapes", 1, "collect_tokens", ranks=3),
    Case("accelerate", "push", 0, "in push_checkpoint"),
    Case("accelerate", "save", 0, "save_model"),
    Case("accelerate", "exception", 1, "ValueError: bad batch (accelerate_job.py:"),
    Case("lightning", "none"),
    Case("lightning", "none_slow_exit", ranks=3),
    Case("lightning", "none", strategy="ddp_spawn"),
    Case("transformers", "none"),
    Case("accelerate", "none"),
]


def launcher(case: Case, port: int) -> str:
    return {
        "lightning": "python",
        "transformers": f"torchrun --nproc-per-node {case.ranks} --master-port {port}",
        # Without --multi_gpu it starts one process. The program still asks for the CPU.
        "accelerate": f"accelerate launch --multi_gpu --num_processes {case.ranks} "
        f"--main_process_port {port}",
    }[case.trainer]


def ask(job: Job, *options: str) -> str:
    return run([BUILD / "bin/hocket", "why", job.folder, *options], split_errors=True).stdout


def verdict(job: Job) -> Any:
    return json.loads(text)["jobs"][0] if (text := ask(job, "--json")) else {}


def has_fault(answer: Any) -> bool:
    waited_s = max((rank["waited_seconds"] for rank in answer.get("ranks", [])), default=0)
    return bool(answer.get("error") or waited_s >= HANG_S or not answer.get("running", True))


def run_job(case: Case, client: clients.Client) -> list[tuple[Any, str]]:
    """Returns the JSON and the text of both answers."""
    keyboard, terminal = os.openpty()
    with Job(client.environment()) as job, open(keyboard, "wb", 0) as keys, open(terminal):
        job.variables |= {"HOCKET_REPLACE": "gloo", "HOCKET_FLIGHT_RECORDER": job.folder}
        script = Path(__file__).with_name("trainers") / f"{case.trainer}_job.py"
        command = (
            f"exec env --default-signal=INT -C {job.folder} setsid --ctty "
            f'{launcher(case, job.reserve_port())} "$@" < {os.ttyname(terminal)}'
        )
        arguments = script, case.bug, case.ranks, case.strategy
        parent = job.start([*clients.isolation(), "sh", "-c", command, "sh", *arguments])
        while_running: dict[str, Any] = {"timeout_s": TIMEOUT_S, "interval_s": 0.2}
        if case.victim is None:
            wait_until(lambda: "training" in parent.output, **while_running)
            time.sleep(1)
        else:
            wait_until(lambda: parent.code is not None or has_fault(verdict(job)), **while_running)
        before = verdict(job), ask(job)
        if not before[0].get("error"):
            keys.write(b"\x03")
        parent.wait(TIMEOUT_S)
        wait_until(lambda: not verdict(job).get("running"), **while_running)
        return [before, (verdict(job), ask(job))]


def blames_innocent(case: Case, answer: Any) -> bool:
    """Of two ranks whose calls differ, both may be named."""
    culprits = answer.get("culprits", [])
    is_tie = case.victim is not None and len(culprits) == case.ranks == 2
    return culprits not in ([], [case.victim]) and not (is_tie and answer["cause"].endswith("call"))


def main() -> int:
    p = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    p.add_argument("--only", nargs="+", choices=list(map(str, CASES)), metavar="JOB")
    p.add_argument("--verbose", action="store_true", help="also print right answers")
    args = p.parse_args()
    os.environ.setdefault("HOCKET_TORCH_CACHE", f"{sysconfig.get_path('platlib')}/hocket.extension")
    known = clients.find(BUILD)
    cases = [case for case in CASES if not args.only or str(case) in args.only]
    right = innocent = 0
    for case in cases:
        name = "lightning_digits" if case.trainer == "lightning" else "transformers_trainer"
        client = known[name]
        client.install()
        answers = run_job(case, client)
        heads = ["\n".join(text.splitlines()[:10]) for _, text in answers]
        is_named = all(case.victim in answer.get("culprits", []) for answer, _ in answers)
        right += (is_right := is_named and all(case.words in head for head in heads))
        innocent += (is_wrong := any(blames_innocent(case, answer) for answer, _ in answers))
        complaint = "blames an innocent rank" * is_wrong or "misses the cause" * (
            case.victim is not None and not is_right
        )
        if complaint or args.verbose:
            print(f"== {case}: {complaint or 'right'}", *heads, sep="\n--\n", file=sys.stderr)
    faulty = sum(case.victim is not None for case in cases)
    print(
        f"hocket why named the function or phase in {right} of {faulty} jobs with a bug.\n"
        f"{len(cases) - faulty} healthy jobs were also interrupted. "
        f"Jobs in which it blamed an innocent rank: {innocent}."
    )
    return int(innocent > 0 or 100 * right < REQUIRED_PERCENT * faulty)


if __name__ == "__main__":
    sys.exit(main())
