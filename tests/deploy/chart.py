"""Rendering of the Helm chart, and a pod's view of its variables and volumes."""

import re
import subprocess
from collections.abc import Mapping
from typing import Any

import yaml

from tests.deploy.files import DEPLOY

CHART = DEPLOY / "helm" / "dynakv"
# The values that turn on every optional part of the chart.
ALL_FEATURES = {
    "secrets.encryption": "dynakv-encryption",
    "serviceMonitor.enabled": "true",
    "backup.enabled": "true",
    "backup.url": "/backup/dynakv",
    "backup.claim": "backups",
    "backup.keySecret": "dynakv-backup-key",
    "backup.envSecret": "dynakv-s3",
}
Manifests = dict[tuple[str, str], Any]  # By kind and name.


def set_options(values: Mapping[str, object]) -> list[str]:
    """Return Helm's options for values with dotted names."""
    return [f"--set={name}={value}" for name, value in values.items()]


def render(values: Mapping[str, object]) -> Manifests:
    """Return the manifests of the release `dynakv` in the namespace `db`."""
    command = ["helm", "template", "dynakv", str(CHART), "--namespace=db", *set_options(values)]
    text = subprocess.run(command, capture_output=True, text=True, check=True, timeout=60).stdout
    return {(m["kind"], m["metadata"]["name"]): m for m in yaml.safe_load_all(text) if m}


def node_pod(manifests: Manifests) -> Any:
    """Return the specification of a node's pod."""
    return manifests["StatefulSet", "dynakv"]["spec"]["template"]["spec"]


def backup_pod(manifests: Manifests) -> Any:
    """Return the specification of a backup job's pod."""
    return manifests["CronJob", "dynakv-backup"]["spec"]["jobTemplate"]["spec"]["template"]["spec"]


def environment(manifests: Manifests, pod: Any, name: str, zone: str = "") -> dict[str, str]:
    """Return the variables of a pod's container, resolved as the kubelet resolves them."""
    fields = {"metadata.name": name, "metadata.labels['topology.kubernetes.io/zone']": zone}
    found: dict[str, str] = {}
    for variable in pod["containers"][0]["env"]:
        match variable:
            case {"value": str(text)}:
                value = re.sub(r"\$\((\w+)\)", lambda reference: found[reference[1]], text)
            case {"valueFrom": {"configMapKeyRef": source}}:
                value = manifests["ConfigMap", source["name"]]["data"][source["key"]]
            case _:
                value = fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
        found[variable["name"]] = value
    return found
