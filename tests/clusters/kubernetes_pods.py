# SPDX-License-Identifier: Apache-2.0
"""Emulates what the kubelet and cluster DNS do for a manifest's Job, with a pod on each node."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import testbed
from job import Job, Process, wait_until
from nodes import Nodes

ROOT = Path(__file__).resolve().parents[2]
INDEX_FIELD = "metadata.annotations['batch.kubernetes.io/job-completion-index']"
TIMEOUT_S = 300
START = 'hostname "$1"; mkdir -p "$3"; mount --bind -o ro "$2" "$3"; cd "$4"; shift 4; exec "$@"'


class Container:
    def __init__(self, process: Process) -> None:
        self._process = process

    def wait_for(self, text: str) -> None:
        process = self._process
        wait_until(lambda: process.code is not None or text in process.output, timeout_s=TIMEOUT_S)
        assert text in process.output, f"no '{text}' in: {process.output}"

    def expect(self, text: str = "", *, fails: bool = False) -> None:
        code = self._process.wait(TIMEOUT_S)
        assert bool(code) == fails, f"exit code {code}: {self._process.output}"
        self.wait_for(text)


class Pods:
    def __init__(
        self, job: Job, nodes: Nodes, manifest: dict[str, Any], image: dict[str, str]
    ) -> None:
        """`manifest` has the objects by kind, and `image` is the image's environment."""
        self._job, self.nodes, self._manifest, self._image = job, nodes, manifest, image
        self._name = manifest["Job"]["metadata"]["name"]
        self._spec = manifest["Job"]["spec"]["template"]["spec"]
        (self.container,) = self._spec["containers"]
        nodes.folder.chmod(0o755)

    def publish(self, *indexes: int) -> None:
        """Makes only these pods' names resolve, if the Service gives pods a name at all."""
        service, domain = self._manifest["Service"], self._spec["subdomain"]
        assert self._manifest["Job"]["spec"]["completionMode"] == "Indexed"
        assert service["metadata"]["name"] == domain
        assert service["spec"]["clusterIP"] == "None"
        assert service["spec"]["selector"] == {"job-name": self._name}
        assert service["spec"]["publishNotReadyAddresses"]
        records = [f"{testbed.address(i)} {self._name}-{i}.{domain}\n" for i in indexes]
        self.nodes.hosts_file.write_text("127.0.0.1 localhost\n" + "".join(records))

    def _write_volume(self, folder: Path, secret: str) -> str:
        """Writes the Secret volume, whose keys are links through `..data`. Returns its path."""
        (volume,), (mount,) = self._spec["volumes"], self.container["volumeMounts"]
        (key,) = self._manifest["Secret"]["stringData"]
        assert volume["name"] == mount["name"]
        assert volume["secret"]["secretName"] == self._manifest["Secret"]["metadata"]["name"]
        file = folder / "..version" / key
        file.parent.mkdir(parents=True)
        file.write_text(secret)
        group = self._spec["securityContext"].get("fsGroup")
        file.chmod(volume["secret"].get("defaultMode", 0o644) | (0o440 if group else 0))
        os.chown(file, 0, group or 0)
        (folder / "..data").symlink_to("..version")
        (folder / key).symlink_to(f"..data/{key}")
        return str(mount["mountPath"])

    def start(self, index: int, secret: str, command: list[str] | None = None) -> Container:
        """Starts a pod's container, with the manifest's command unless one is given."""
        folder = Path(tempfile.mkdtemp(dir=self.nodes.folder))
        mount_path = self._write_volume(folder / "volume", secret)
        variables = self._image | {"HOME": "/dev/shm", "USER": "pod"}
        for entry in self.container["env"]:
            assert "value" in entry or entry["valueFrom"]["fieldRef"]["fieldPath"] == INDEX_FIELD
            variables[entry["name"]] = entry.get("value", str(index))
        user = self._spec["securityContext"]
        # The checkout and Python may be in root's home, so the user may search any folder. This
        # also lets it read any file: that the secret's group suffices is checked without it.
        setpriv = ["setpriv", f"--reuid={user['runAsUser']}", f"--regid={user['runAsGroup']}"]
        setpriv.append(f"--groups={user.get('fsGroup', user['runAsGroup'])}")
        search = ["--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]
        start = ["unshare", "-m", "sh", "-ec", START, "start", f"{self._name}-{index}"]
        start += [str(folder / "volume"), mount_path, str(ROOT)]
        readable = ["test", "-r", variables["HOCKET_SECRET_FILE"]]
        subprocess.run(self.nodes.on(index, *start, *setpriv, *readable), check=True)
        words = [
            sys.executable if w == "python" else w for w in command or self.container["command"]
        ]
        line = self.nodes.on(index, *start, *setpriv, *search, *words, **variables)
        return Container(self._job.start(line))
