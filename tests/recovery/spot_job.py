# SPDX-License-Identifier: Apache-2.0
"""Runs spot_rank.py under `hocket run` on emulated hosts that share no join folder."""

import re
import signal
import socket
import sys

import fork_server
import job
import numpy
import spot_rank
import testbed

PORT = 29500


class SpotJob(job.Job):
    def __init__(self, build, api="numpy", **variables):
        library = {"HOCKET_LIBRARY": build / "libhocket.so", "OMP_NUM_THREADS": 1}
        super().__init__({**library, **variables})
        self.variables["HOCKET_FLIGHT_RECORDER"] = self.folder
        self.hocket = build / "bin/hocket"
        self.program = ["--", sys.executable, spot_rank.__file__, api, self.folder]
        self.launchers = {}
        self._server = job.Job()
        if api == "torch":
            path = str(self.folder / "server")
            with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
                listener.bind(path)
                listener.listen()
                self._server.fork(lambda: fork_server.serve(listener))
            self.program[2:2] = ["-S", fork_server.__file__, path]

    def close(self):
        super().close()
        self._server.close()

    def launch(self, host, options, *arguments, **variables):
        command = [self.hocket, "run", *options.split(), *self.program, *arguments]
        self.launchers[host] = self.start(command, variables, job.emulated(host))
        return self.launchers[host]

    def begin(self, hosts, ranks=1, options="--respawn"):
        where = f"--min-ranks 1 --nodes {hosts} --master {testbed.address(0)}:{PORT}"
        for host in range(hosts):
            self.launch(host, f"-n {ranks} {options} {where} --node {host}")
        self.await_hosts(*range(hosts), ranks=hosts * ranks)

    def join(self, host, member, *arguments, options="-n 1 --respawn", **variables):
        address = f"{testbed.address(member)}:{PORT}"
        return self.launch(host, f"{options} --join {address}", *arguments, **variables)

    def pids(self, host):
        """Returns the ranks that a host has started, in order."""
        return list(map(int, re.findall(r"pid (\d+)\n", self.launchers[host].output)))

    def steps(self):
        """Returns the steps that have begun, for each list of members."""
        found = {}
        for log in self.folder.glob("steps-*"):
            for line in log.read_text().split("\n")[:-1]:
                step, *pids = map(int, line.split())
                found.setdefault(tuple(pids), set()).add(step)
        return dict(sorted(found.items(), key=lambda item: (max(item[1]), min(item[1]))))

    def members(self):
        return list(self.steps() or [()])[-1]

    def await_hosts(self, *hosts, ranks=None):
        """Waits until exactly these hosts train, each with its newest process."""

        def matches(members):
            assert self.running(), "the job has ended"
            newest = [(self.pids(host) or [0])[-1] for host in hosts]
            return len(members) == (ranks or len(hosts)) and set(newest) <= set(members)

        job.wait_until(self.members, matches, what=f"hosts {hosts}", timeout_s=120, interval_s=0.05)

    def notify(self, *hosts):
        for host in hosts:
            self.launchers[host].signal(signal.SIGTERM)

    def finish(self):
        """Returns the launchers' exit codes by host, and checks the models that were saved."""
        (self.folder / "hurry").touch()
        self.wait(240)
        self.models = [numpy.load(path) for path in self.folder.glob("model-*")]
        for weights in self.models:
            assert numpy.allclose(weights, spot_rank.undisturbed(), rtol=0, atol=1e-12)
        return {host: launcher.code for host, launcher in self.launchers.items()}
