# SPDX-License-Identifier: Apache-2.0
"""A Slurm cluster on emulated hosts. Its daemons end with the hosts."""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Callable
from pathlib import Path

from job import wait_until
from nodes import Nodes

TIMEOUT_S = 600
CONFIGURATION = """\
ClusterName=test
SlurmctldHost=host0
SlurmUser=root
StateSaveLocation={folder}/state
SlurmdSpoolDir={folder}/spool-%n
SlurmctldLogFile={folder}/slurmctld.log
SlurmdLogFile={folder}/slurmd-%n.log
MailProg=/bin/true
TmpFS=/run
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
JobAcctGatherType=jobacct_gather/none
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU
SchedulerParameters=batch_sched_delay=0,sched_interval=1,sched_min_interval=0
SlurmdParameters=config_overrides
# A requeued job waits until its credential has expired.
AuthInfo=cred_expire=5
MpiDefault=none
ReturnToService=2
KillWait=5
NodeName={names} CPUs=16 RealMemory=4000
PartitionName=all Nodes=ALL Default=YES MaxTime=10 State=UP
"""


class Slurm:
    """Starts the daemons, or exits with 77. Then Slurm's commands work in `nodes.run`."""

    def __init__(self, nodes: Nodes, topology: str = "") -> None:
        if not shutil.which("slurmctld"):
            print("SKIP: Slurm is not installed: run scripts/setup clusters")
            sys.exit(77)
        self.nodes = nodes
        folder = nodes.folder / "slurm"
        for name in ["state", *(f"spool-{host}" for host in nodes.names)]:
            (folder / name).mkdir(parents=True)
        key, configuration = folder / "munge.key", folder / "slurm.conf"
        key.touch(0o600)
        key.write_bytes(os.urandom(128))
        text = CONFIGURATION.format(folder=folder, names=",".join(nodes.names))
        configuration.write_text(text + "TopologyPlugin=topology/tree\n" * bool(topology))
        (folder / "topology.conf").write_text(topology)
        # No plugin uses cgroups, but loading version 2 would need systemd.
        (folder / "cgroup.conf").write_text("CgroupPlugin=cgroup/v1\n")
        nodes.environment["SLURM_CONF"] = str(configuration)
        for node in range(len(nodes.names)):
            self.check("mkdir", "/run/munge", node=node)
            files = [f"--{kind}-file=/run/munge/{kind}" for kind in ("log", "seed")]
            self.check("munged", "--force", f"--key-file={key}", *files, node=node)
            if node == 0:
                self.check("slurmctld")
            self.check("slurmd", node=node)
        idle = ("sinfo", "--noheader", "--states=idle", "--format=%D")
        self.wait_until(lambda: self.check(*idle) == str(len(nodes.names)), "idle nodes")

    @staticmethod
    def wait_until(condition: Callable[[], object], what: str) -> None:
        wait_until(condition, what=what, timeout_s=TIMEOUT_S, interval_s=0.1)

    def check(self, *command: str | Path, node: int = 0, **variables: str) -> str:
        """Returns the output of a command that must succeed."""
        result = self.nodes.run(node, *command, timeout=120, **variables)
        if result.returncode:
            raise RuntimeError(f"{command[0]} exited with {result.returncode}:\n{result.stdout}")
        return result.stdout.strip()

    def submit(self, *arguments: str | Path, **variables: str) -> str:
        """Calls sbatch, and returns the job id."""
        options = ("--parsable", "--open-mode=append")
        return self.check("sbatch", *options, *arguments, node=0, **variables)

    def output(self, job: str) -> str:
        """Returns what a job has printed so far, in all its runs."""
        path = self.nodes.folder / f"slurm-{job}.out"
        return path.read_text(errors="replace") if path.exists() else ""

    def state(self, job: str) -> str:
        return self.check("squeue", "--noheader", "--states=all", "--format=%T", "--jobs", job)

    def wait(self, job: str) -> str:
        """Waits for the end of a job, and returns its state, such as COMPLETED or FAILED."""
        self.wait_until(lambda: not self.check("squeue", "--noheader", "-j", job), f"job {job}")
        return self.state(job)
