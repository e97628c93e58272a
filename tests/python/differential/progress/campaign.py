# SPDX-License-Identifier: Apache-2.0
"""Runs cases once on Gloo, and then in its place on each layout and backend."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Union

from differential.cluster import Backend, Cluster, RankFailure
from differential.progress.late_rank import LateRank
from differential.progress.script import Script

Case = Union[LateRank, Script]

BACKENDS = "native", "python"
LAYOUTS = {  # settings and placement
    "host": ("", ""),
    "tcp": ("transport=tcp", ""),
    "hosts": ("", "HOCKET_HOST_KEY=abbcaaad"),
    "sites": ("", "HOCKET_HOST_KEY=abcbdeef HOCKET_SITE=xyyyxzzy"),
    "detected-sites": ("transport=tcp sites=detected", ""),
    "threads": ("threads=2 cpus=16", ""),
    "tcp-threads": ("transport=tcp threads=4 cpus=16", ""),
}
GLOO = Backend("gloo", reference=True, settings="interface=gloo", timeout_s=10)
TIMEOUT_S = 20.0


def _run(cluster: Cluster, case: Case, gloo: list[Any] | None) -> list[Any]:
    results = cluster.call(case, gloo)
    if errors := [error for result in results if "errors" in result for error in result["errors"]]:
        cluster.stop()
        raise RankFailure("\n".join(errors))
    return results


@dataclass
class Campaign:
    backends: Sequence[str] = BACKENDS
    timeout_s: float = TIMEOUT_S
    counts: Counter[str] = field(default_factory=Counter)

    def failures(self, ranks: int, cases: Sequence[tuple[Case, Sequence[str]]]) -> Iterator[str]:
        """Compares cases of one number of ranks, each on its layouts."""
        learned = []
        with Cluster(GLOO, ranks) as cluster:
            for case, layouts in cases:
                try:
                    gloo = _run(cluster, case, None)
                except RankFailure as failure:
                    print(f"Gloo fails on {case.name}: {case}\n{failure}", flush=True)
                    self.counts["fail on Gloo"] += 1
                    continue
                self.counts["end on Gloo"] += 1
                if case.applies(gloo):
                    learned += [(case, gloo, layout) for layout in layouts]
        for layout in LAYOUTS:
            for backend in self.backends:
                chosen = [(case, gloo) for case, gloo, where in learned if where == layout]
                yield from self._compare(chosen, layout, backend)

    def _compare(
        self, cases: list[tuple[Case, list[Any]]], layout: str, backend: str
    ) -> Iterator[str]:
        if not cases:
            return
        settings, placement = LAYOUTS[layout]
        # A late rank gives up before its peers do, so that it can tell who has returned.
        has_late_rank = any(isinstance(case, LateRank) for case, _ in cases)
        candidate = Backend(
            "hocket",
            timeout_s=self.timeout_s + TIMEOUT_S * has_late_rank,
            checkpoint_timeout_s=self.timeout_s,
            settings=f"interface=gloo backend={backend} {settings}",
            placement=placement,
        )
        with Cluster(candidate, cases[0][0].ranks) as cluster:
            for case, gloo in cases:
                try:
                    difference = case.difference(gloo, _run(cluster, case, gloo))
                except RankFailure as failure:
                    difference = str(failure)
                self.counts["runs in its place"] += 1
                if difference:
                    self.counts["failed"] += 1
                    option = "--late" if isinstance(case, LateRank) else "--programs 1 --seed"
                    replay = f"{option} {case.name} --layouts {layout} --backends {backend}"
                    command = f'make suite NAME=torch-progress ARGS="{replay}"'
                    yield f"FAILED: {command}\n{case}\n{difference}\n"
