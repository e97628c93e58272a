# SPDX-License-Identifier: Apache-2.0
"""A user-space Ethernet switch with delay, jitter, loss and rate limits, for kernels without netem.

usage: delay_switch.py TAP_DESCRIPTOR...
There is one for each host. Hosts behind one uplink have the same, and its `Link` is their first's.
Each line of standard input holds the `Link` of every host, in JSON. The switch ends with its input.
Segmentation is offloaded, so a packet has up to 64 KiB, which are delayed or lost together.

A test passes each host's `Link` to `testbed.create`, or sets TESTBED_LINK.
"""

from __future__ import annotations

import contextlib
import heapq
import itertools
import json
import math
import os
import random
import select
import sys
import time
from typing import NamedTuple

VIRTIO_HEADER_BYTES = 10


class Link(NamedTuple):
    """A host's link. A packet passes two, so delays of 10 ms make a round trip of 40 ms."""

    delay_ms: float = 0
    jitter_ms: float = 0  # at most this is added to the delay; packets stay in order
    loss: float = 0  # probability for each packet
    mbit: float = math.inf  # in each direction
    queue_ms: float = 50  # a packet that would wait longer for the link is dropped
    site: float = 0  # hosts with the same nonzero site have no delay, jitter or loss between them

    @classmethod
    def parse(cls, text: str) -> Link:
        """Reads text such as "delay_ms=10,loss=0.001"."""
        return cls(**{k: float(v) for k, v in (item.split("=") for item in text.split(","))})


class Switch:
    def __init__(self, taps: list[int]) -> None:
        self._taps = taps
        self._links: list[Link] = []
        self._random = random.Random(0)
        self._order = itertools.count()
        self._queue: list[tuple[float, int, int, bytes]] = []
        self._sending_until, self._receiving_until = [0.0] * len(taps), [0.0] * len(taps)
        self._last_arrival = [[0.0] * len(taps) for _ in taps]
        self._arriving: list[tuple[float, int, int, float, bytes]] = []

    def _occupy(self, until: list[float], host: int, at: float, packet: bytes) -> float | None:
        """Returns when the packet's first byte passes the link, or None if the queue is full."""
        link, begin = self._links[host], max(until[host], at)
        if begin - at > link.queue_ms / 1e3:
            return None
        until[host] = begin + len(packet) / (link.mbit * 125e3)
        return begin

    def _send(self, source: int, target: int, packet: bytes) -> None:
        a, b = self._links[source], self._links[target]
        if (at := self._occupy(self._sending_until, source, time.monotonic(), packet)) is None:
            return
        duration = self._sending_until[source] - at
        if not a.site or a.site != b.site:
            if self._random.random() < a.loss + b.loss:
                return
            jitter_ms = self._random.random() * (a.jitter_ms + b.jitter_ms)
            at += (a.delay_ms + b.delay_ms + jitter_ms) / 1e3
        at = max(at, self._last_arrival[source][target])
        self._last_arrival[source][target] = at + duration
        heapq.heappush(self._arriving, (at, next(self._order), target, at + duration, packet))

    def _read(self, source: int) -> None:
        packet = os.read(self._taps[source], 70000)
        is_multicast, target = packet[VIRTIO_HEADER_BYTES] & 1, packet[VIRTIO_HEADER_BYTES + 5] - 1
        for tap in set(self._taps if is_multicast else self._taps[target : target + 1]):
            if tap != self._taps[source]:
                self._send(source, self._taps.index(tap), packet)

    def _deliver(self) -> float | None:
        """Returns the seconds until the next packet is due."""
        now = time.monotonic()
        while self._arriving and self._arriving[0][0] <= now:
            at, order, target, end, packet = heapq.heappop(self._arriving)
            if self._occupy(self._receiving_until, target, at, packet) is not None:
                end = max(end, self._receiving_until[target])
                heapq.heappush(self._queue, (end, order, self._taps[target], packet))
        while self._queue and self._queue[0][0] <= now:
            with contextlib.suppress(OSError):  # the interface is down
                os.write(*heapq.heappop(self._queue)[2:])
        due = [heap[0][0] for heap in (self._arriving, self._queue) if heap]
        return max(min(due) - time.monotonic(), 0) if due else None

    def run(self) -> None:
        inputs = [0, *set(self._taps)]
        while line := sys.stdin.readline():
            self._links = [Link(*link) for link in json.loads(line)]
            print(flush=True)
            while 0 not in (ready := select.select(inputs, [], [], self._deliver())[0]):
                for tap in ready:
                    self._read(self._taps.index(tap))


if __name__ == "__main__":
    with contextlib.suppress(PermissionError):
        os.nice(-20)  # a real switch does not wait for the hosts' CPUs
    Switch([int(word) for word in sys.argv[1:]]).run()
