"""A stand-in for the kubelet, which runs the chart's pods as local processes.

Each pod has a network namespace of its own, with a new IP address on a shared bridge. A private
/etc/hosts takes the place of the cluster's DNS. A volume is a local folder, whose path replaces the
mount path in the pod's variables and arguments. The commands are otherwise unchanged.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.deploy import chart

DOMAIN = "dynakv-nodes.db.svc.cluster.local"
PATH = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
TIMEOUT_S = 180


class Pods:
    """The pods of one release. The folder `secrets/NAME` below `root` is the Secret NAME."""

    def __init__(self, root: Path, manifests: chart.Manifests, cleanup: ExitStack) -> None:
        """Create the network, or skip the test if that is not permitted."""
        self.root = root
        self.manifests = manifests
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.addresses: dict[str, str] = {}
        self._cleanup = cleanup
        self._starts = 0
        self._write_hosts()
        script = (
            f"mount --bind {root}/hosts /etc/hosts && ip link set lo up"
            " && ip link add name br0 address 02:00:00:00:00:01 up type bridge"
            " && ip address add 10.1.0.1/24 dev br0"
        )
        self._machine = _enter(self._hold_namespaces(["unshare", "-rmn"], script))

    def _hold_namespaces(self, prefix: list[str], script: str) -> int:
        """Run a script in new namespaces. Return the ID of a process that keeps them alive."""
        command = [*prefix, "sh", "-c", f"{script} && echo ready && exec cat"]
        holder = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self._cleanup.enter_context(holder)
        assert holder.stdout is not None
        if holder.stdout.readline() != b"ready\n":
            pytest.skip("user, mount and network namespaces with a bridge are not permitted here")
        return holder.pid

    def _write_hosts(self) -> None:
        lines = [f"{address} {name}.{DOMAIN}\n" for name, address in self.addresses.items()]
        (self.root / "hosts").write_text("127.0.0.1 localhost\n" + "".join(lines))

    def _connect(self, name: str) -> list[str]:
        """Give a pod a new network namespace and address. Return a prefix that enters it."""
        self._starts += 1
        address, link = f"10.1.0.{self._starts + 1}", f"pod{self._starts}"
        pid = self._hold_namespaces([*self._machine, "unshare", "-n"], "ip link set lo up")
        outside = f"ip link add name {link} master br0 up type veth peer name eth0 netns {pid}"
        inside = f"ip address add {address}/24 dev eth0 && ip link set eth0 up"
        subprocess.run([*self._machine, *outside.split()], check=True)
        subprocess.run([*_enter(pid), "sh", "-c", inside], check=True)
        self.addresses[name] = address
        self._write_hosts()
        return _enter(pid)

    def _mount(self, pod: Any, name: str, volume_name: str) -> Path:
        """Return the local folder with the contents of one of a pod's volumes."""
        folder = self.root / name / volume_name
        folder.mkdir(parents=True, exist_ok=True)
        match next((volume for volume in pod["volumes"] if volume["name"] == volume_name), None):
            case {"configMap": {"name": source}}:
                for key, text in self.manifests["ConfigMap", source]["data"].items():
                    (folder / key).write_text(text)
            case {"secret": {"secretName": source, "items": items}}:
                for item in items:
                    shutil.copy(self.root / "secrets" / source / item["key"], folder / item["path"])
            case {"secret": {"secretName": source}}:
                return self.root / "secrets" / str(source)
            case None:  # The volume comes from the StatefulSet's claim template.
                (folder / "lost+found").mkdir(exist_ok=True)
        return folder

    def _container(self, pod: Any, name: str, zone: str = "") -> tuple[list[str], dict[str, str]]:
        """Return the command and the variables of a pod's container."""
        (container,) = pod["containers"]
        mounts = {
            m["mountPath"]: self._mount(pod, name, m["name"]) for m in container["volumeMounts"]
        }

        def localize(text: str) -> str:
            return re.sub(f"^({'|'.join(mounts)})(?=/|$)", lambda path: str(mounts[path[1]]), text)

        variables = chart.environment(self.manifests, pod, name, zone)
        command = [localize(word) for word in (*container["command"], *container.get("args", ()))]
        return command, {"PATH": PATH} | {key: localize(text) for key, text in variables.items()}

    def start(self, index: int) -> None:
        """Start a node's pod at a new IP address. The pods take turns among three zones."""
        name = f"dynakv-{index}"
        command, variables = self._container(chart.node_pod(self.manifests), name, "abc"[index % 3])
        with (self.root / f"{name}.log").open("wb") as log:
            process = subprocess.Popen([*self._connect(name), *command], env=variables, stderr=log)
        self._cleanup.callback(self._cleanup.enter_context(process).kill)
        self.processes[name] = process

    def delete(self, index: int, *, lose_volume: bool = False) -> None:
        """Stop a node's pod with SIGTERM, and remove its DNS name."""
        name = f"dynakv-{index}"
        process = self.processes.pop(name)
        process.terminate()
        assert process.wait(TIMEOUT_S) == 0
        del self.addresses[name]
        self._write_hosts()
        if lose_volume:
            shutil.rmtree(self.root / name / "data")

    def events(self, index: int) -> dict[str, Any]:
        """Return the last log record of each event since the pod was started."""
        lines = (self.root / f"dynakv-{index}.log").read_text().split("\n")[:-1]
        return {r["event"]: r for r in (json.loads(line) for line in lines if line.startswith("{"))}

    def passes(self, index: int, probe: str) -> bool:
        """Send one of a pod's probes to its IP address, without verifying the certificate."""
        (container,) = chart.node_pod(self.manifests)["containers"]
        get = container[probe]["httpGet"]
        (port,) = [p["containerPort"] for p in container["ports"] if p["name"] == get["port"]]
        url = f"{get['scheme']}://{self.addresses[f'dynakv-{index}']}:{port}{get['path']}"
        return self._run(["curl", "--insecure", "--fail", url], {"PATH": PATH}).returncode == 0

    def execute(self, index: int, command: str) -> subprocess.CompletedProcess[str]:
        """Run a command as the user `admin`, with the variables of a node's container."""
        _, variables = self._container(chart.node_pod(self.manifests), f"dynakv-{index}")
        password = variables["DYNAKV__AUTH__ADMIN_PASSWORD_FILE"]
        login = {"DYNAKV_USER": "admin", "DYNAKV_PASSWORD_FILE": password}
        return self._run(command.split(), variables | login)

    def run_backup_job(self) -> subprocess.CompletedProcess[str]:
        """Run the command of the CronJob's pod."""
        return self._run(*self._container(chart.backup_pod(self.manifests), "backup"))

    def _run(self, words: list[str], env: dict[str, str]) -> subprocess.CompletedProcess[str]:
        command = [*self._machine, *words]
        return subprocess.run(
            command, env=env, capture_output=True, text=True, check=False, timeout=TIMEOUT_S
        )


def _enter(pid: int) -> list[str]:
    return ["nsenter", "-U", "-m", "-n", "-w", "--preserve-credentials", "-t", str(pid)]
