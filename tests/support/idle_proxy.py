# SPDX-License-Identifier: Apache-2.0
"""A transparent proxy on a host of the testbed, which closes idle connections when it is told."""

import contextlib
import mmap
import select
import socket
import struct
import subprocess
import threading
import time

import job
import testbed

PORT, SO_ORIGINAL_DST = 15001, 80
IDLE_S = 1.2
LISTENS, CLOSES, HAS_CLOSED = range(1, 4)
Pair = tuple[socket.socket, socket.socket]


class IdleProxy:
    """Relays the connections that a host opens to others, except those to `exempt_port`.

    Like a sidecar, it accepts first, and closes if it cannot connect within `connect_s`.
    """

    def __init__(
        self, owner: job.Job, host: int, resets: bool, exempt_port: int, connect_s: float = 1
    ) -> None:
        self._connect_s = connect_s
        self._resets, self._state = resets, memoryview(mmap.mmap(-1, 8)).cast("i")
        self._last_data: dict[Pair, float] = {}
        self._lock = threading.Lock()
        rule = f"-o eth0 -p tcp ! --dport {exempt_port} -m mark --mark 0 -j REDIRECT --to {PORT}"
        subprocess.run(testbed.on(host, *f"iptables -t nat -A OUTPUT {rule}".split()), check=True)
        owner.fork(lambda: self._serve(host))
        job.wait_until(lambda: self._state[0] == LISTENS)

    def close_idle(self) -> int:
        """Returns how many connections it has closed."""
        self._state[0] = CLOSES
        job.wait_until(lambda: self._state[0] == HAS_CLOSED, interval_s=0.001)
        return self._state[1]

    def _serve(self, host: int) -> None:
        testbed.enter(host)
        listener = socket.create_server(("127.0.0.1", PORT), backlog=1024)
        self._state[0] = LISTENS
        while True:
            if select.select([listener], [], [], 0.01)[0]:
                threading.Thread(target=self._relay, args=listener.accept()[:1]).start()
            if self._state[0] == CLOSES:
                self._close_idle()

    def _close_idle(self) -> None:
        with self._lock:
            idle = [pair for pair, at in self._last_data.items() if time.monotonic() > at + IDLE_S]
            for end in (end for pair in idle for end in pair):
                with contextlib.suppress(OSError):
                    self._reset(end) if self._resets else end.shutdown(socket.SHUT_RDWR)
        self._state[1], self._state[0] = len(idle), HAS_CLOSED

    @staticmethod
    def _reset(end: socket.socket) -> None:
        testbed.libc.connect(end.fileno(), bytes(16), 16)  # to AF_UNSPEC: see connect(2)

    def _relay(self, client: socket.socket) -> None:
        with client, socket.socket() as server, contextlib.suppress(OSError):
            original = client.getsockopt(socket.SOL_IP, SO_ORIGINAL_DST, 16)
            port, address = struct.unpack("!2xH4s8x", original)
            server.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, 1)
            server.settimeout(self._connect_s)
            server.connect((socket.inet_ntoa(address), port))
            server.settimeout(None)
            for end in client, server:
                end.setsockopt(socket.SOL_TCP, socket.TCP_NODELAY, 1)
            back = threading.Thread(target=self._copy, args=(server, client, (client, server)))
            back.start()
            self._copy(client, server, (client, server))
            back.join()

    def _copy(self, source: socket.socket, target: socket.socket, pair: Pair) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                with self._lock:
                    self._last_data[pair] = time.monotonic()
                target.sendall(data)
        with self._lock:
            self._last_data.pop(pair, None)
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_WR)
