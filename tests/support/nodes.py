# SPDX-License-Identifier: Apache-2.0
"""Emulated hosts on which daemons run: the testbed's networks, without a route out.

Each node also has its own host name, process ids, /run and /dev/shm, and resolves only the names
in `Nodes.hosts_file`. The kernel ends a node's processes when the creator ends, even by SIGKILL.
"""

from __future__ import annotations

import os
import re
import subprocess
import tempfile
from collections.abc import Callable
from pathlib import Path

import testbed

# A node's first process. It reaps orphans, and ends when its standard input closes.
INIT = """
hostname "$1"
for file in hosts nsswitch.conf resolv.conf; do mount --bind "$2/$file" "/etc/$file"; done
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /dev/shm
echo ready
read -r _ || true
"""


class Nodes:
    """Creates host0, host1, ..., or exits with 77. A process can do this once."""

    def __init__(self, count: int = 2) -> None:
        testbed.create(count)
        self._temporary = tempfile.TemporaryDirectory(prefix="hocket-nodes-")
        self.folder = Path(self._temporary.name)  # visible on all nodes
        self.names = [f"host{node}" for node in range(count)]
        self.hosts_file = self.folder / "hosts"  # a bind mount: rewrite it in place
        entries = [f"{testbed.address(node)} {name}\n" for node, name in enumerate(self.names)]
        self.hosts_file.write_text("127.0.0.1 localhost\n" + "".join(entries))
        (self.folder / "nsswitch.conf").write_text("passwd: files\ngroup: files\nhosts: files\n")
        (self.folder / "resolv.conf").write_text("nameserver 127.0.0.1\n")
        (self.folder / "home").mkdir()
        # The whole environment of a command. It has no proxy and no credentials.
        self.environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(self.folder / "home"),
            "LANG": "C.UTF-8",
        }
        self._inits = [self._start(node) for node in range(count)]

    def _start(self, node: int) -> subprocess.Popen[bytes]:
        unshare = ["unshare", "--uts", "--pid", "--fork", "--kill-child", "--mount-proc"]
        init = ["bash", "-ec", INIT, "init", self.names[node], str(self.folder)]
        process = subprocess.Popen(
            testbed.on(node, *unshare, *init), stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        if not process.stdout or not process.stdout.readline():
            raise RuntimeError(f"{self.names[node]} did not start")
        return process

    def on(self, node: int, *command: str | Path, **variables: str) -> list[str]:
        """Returns the command line that runs `command` on a node, in `folder`."""
        pid = self._inits[node].pid
        enter = ["nsenter", "-t", str(pid), "-n", "-u", "-m", f"--wdns={self.folder}"]
        enter.append(f"--pid=/proc/{pid}/ns/pid_for_children")
        settings = [f"{name}={value}" for name, value in (self.environment | variables).items()]
        return [*enter, "env", "-i", *settings, *map(str, command)]

    def run(
        self, node: int, *command: str | Path, timeout: float = 120, **variables: str
    ) -> subprocess.CompletedProcess[str]:
        """Runs a command. `stdout` of the result includes standard error."""
        # Unlike a pipe, a file does not make this wait for the daemons that the command starts.
        with tempfile.TemporaryFile("w+", errors="replace") as output:
            code = subprocess.call(
                self.on(node, "timeout", "-k", "5", str(timeout), *command, **variables),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
            output.seek(0)
            return subprocess.CompletedProcess(command, code, output.read())

    def watch_for(self, text: str) -> Callable[[], list[int]]:
        """Starts to count the packets with this text that reach each node from the others."""
        hosts = range(len(self.names))
        rule = f"-A INPUT -i eth0 -m string --algo kmp --string {text}"
        for host in hosts:
            testbed.restore(host)
            subprocess.run(testbed.on(host, "iptables", *rule.split()), check=True)

        def count(host: int) -> int:
            table = subprocess.check_output(testbed.on(host, "iptables", "-vnxL", "INPUT"))
            return int(re.findall(rb"^ *(\d+) ", table, re.M)[0])

        return lambda: [count(host) for host in hosts]

    def close(self) -> None:
        for process in self._inits:
            process.communicate()
        self._temporary.cleanup()

    def __enter__(self) -> Nodes:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()
