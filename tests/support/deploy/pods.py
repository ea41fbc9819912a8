"""Pods of the rendered chart."""

import base64
import json
import re
from pathlib import Path

from tests.support.source_files import ROOT

CHART, CONTAINER = ROOT / "ops/helm/holdfast", ROOT / "ops/container"
CONTAINERFILE = (CONTAINER / "Containerfile").read_text()
(USER,) = re.findall(r"^USER (\d+):", CONTAINERFILE, re.MULTILINE)
(ENTRYPOINT,) = map(json.loads, re.findall(r"^ENTRYPOINT (.*)", CONTAINERFILE, re.MULTILINE))


def mount_volume(machine, source: Path, target: str, read_only: bool) -> None:
    source.mkdir(parents=True, exist_ok=True)
    machine.run("chown", "-R", f"{USER}:{USER}", source)
    machine.mount(source, target, read_only=read_only)


class Pod:
    """Prepares a pod's volumes and variables as a kubelet does."""

    def __init__(self, machine, spec, objects):
        self.machine = machine
        (self.container,) = spec["containers"]
        assert str(spec["securityContext"]["runAsUser"]) == USER
        fields = {"metadata.name": machine.name, "spec.nodeName": f"node-of-{machine.name}"}
        fields["status.podIP"] = machine.address
        self.variables = {
            it["name"]: fields[it["valueFrom"]["fieldRef"]["fieldPath"]]
            for it in self.container.get("env", ())
        }
        volumes = {volume["name"]: volume for volume in spec["volumes"]}
        for mount in self.container["volumeMounts"]:
            (folder := machine.folder / mount["name"]).mkdir(exist_ok=True)
            volume = volumes.get(mount["name"], {})
            if "configMap" in volume:
                for name, text in objects["ConfigMap", volume["configMap"]["name"]]["data"].items():
                    (folder / name).write_text(text)
            if "secret" in volume:
                for name, data in objects["Secret", volume["secret"]["secretName"]]["data"].items():
                    (folder / name).write_bytes(base64.b64decode(data))
                    (folder / name).chmod(volume["secret"]["defaultMode"])
            mount_volume(machine, folder, mount["mountPath"], mount.get("readOnly", False))
        words = [*self.container.get("command", ENTRYPOINT), *self.container.get("args", ())]
        self.command = [re.sub(r"\$\((\w+)\)", lambda it: self.variables[it[1]], w) for w in words]

    def passes(self, probe):
        ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        if "exec" in probe:
            command = probe["exec"]["command"]
        elif "tcpSocket" in probe:
            port = ports[probe["tcpSocket"]["port"]]
            command = ["bash", "-c", f": </dev/tcp/{self.machine.address}/{port}"]
        else:
            get = probe["httpGet"]
            url = f"{get['scheme']}://{self.machine.address}:{ports[get['port']]}{get['path']}"
            command = ["python", "-c", HTTP_PROBE, url]
        return self.machine.run(*command, user=USER, status=None).returncode == 0


HTTP_PROBE = """
import ssl, sys, urllib.request
urllib.request.urlopen(sys.argv[1], timeout=30, context=ssl._create_unverified_context())
"""
