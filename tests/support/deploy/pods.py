"""Pods of the rendered chart."""

import base64
import json
import re
import shlex
from pathlib import Path

from tests.support.source_files import ROOT

CHART, CONTAINER = ROOT / "ops/helm/holdfast", ROOT / "ops/container"
CONTAINERFILE = (CONTAINER / "Containerfile").read_text()
(USER,) = re.findall(r"^USER (\d+):", CONTAINERFILE, re.MULTILINE)
(ENTRYPOINT,) = map(json.loads, re.findall(r"^ENTRYPOINT (.*)", CONTAINERFILE, re.MULTILINE))
_READ_ONLY = """
for it in / /etc /opt /run /tmp /usr /var/lib /var/tmp; do
    mount -o remount,bind,ro "$(findmnt -no TARGET -T $it | tail -n 1)"
done
"""


def confined(pod: dict, places: dict[str, Path | str], command: list[str]) -> list[str]:
    """Returns a command that root runs, and that obeys the security context of a pod's spec.

    `places` has the folder for each mount path. The checkout may lie in /tmp, so a volume for that
    path does not cover it, and becomes TMPDIR instead.
    """
    (container,) = pod["containers"]
    context = pod["securityContext"] | container["securityContext"]
    script = ["cd /"]
    for mount in container["volumeMounts"]:
        folder = shlex.quote(str(places[mount["mountPath"]]))
        script.append(
            f"mount --bind -o {'ro' if mount.get('readOnly') else 'rw'} {folder} {folder}"
        )
        if mount["mountPath"] == "/tmp":
            script.append(f"export TMPDIR={folder}")
    if context.get("readOnlyRootFilesystem"):
        script.append(_READ_ONLY)
    user = (f"--reuid={context['runAsUser']}", f"--regid={context['runAsGroup']}", "--clear-groups")
    # The checkout and its interpreter may lie in a home directory that is closed to others.
    reading = ["--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]
    reading.append("--securebits=+no_setuid_fixup")  # Otherwise access(2) ignores that capability.
    return [
        *("unshare", "--mount", "sh", "-ec", "\n".join([*script, 'exec "$@"']), "-"),
        *("setpriv", "--pdeathsig=KILL", *user, *reading, *command),
    ]


def mount_volume(machine, source: Path, target: str, read_only: bool) -> None:
    source.mkdir(parents=True, exist_ok=True)
    machine.run("chown", "-R", f"{USER}:{USER}", source)
    machine.mount(source, target, read_only=read_only)


class Pod:
    """Prepares a pod's volumes and variables as a kubelet does. Root runs its `command`."""

    def __init__(self, machine, spec, objects):
        self.machine, self._spec, self._places = machine, spec, {}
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
            path = mount["mountPath"]
            self._places[path] = "/run/tmp" if path == "/tmp" else path
            mount_volume(machine, folder, self._places[path], mount.get("readOnly", False))
        words = [*self.container.get("command", ENTRYPOINT), *self.container.get("args", ())]
        words = [re.sub(r"\$\((\w+)\)", lambda it: self.variables[it[1]], w) for w in words]
        self.command = confined(spec, self._places, words)

    def passes(self, probe):
        ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        if "exec" in probe:
            command = confined(self._spec, self._places, probe["exec"]["command"])
        elif "tcpSocket" in probe:
            port = ports[probe["tcpSocket"]["port"]]
            command = ["bash", "-c", f": </dev/tcp/{self.machine.address}/{port}"]
        else:
            get = probe["httpGet"]
            url = f"{get['scheme']}://{self.machine.address}:{ports[get['port']]}{get['path']}"
            command = ["python", "-c", HTTP_PROBE, url]
        return self.machine.run(*command, status=None).returncode == 0


HTTP_PROBE = """
import ssl, sys, urllib.request
urllib.request.urlopen(sys.argv[1], timeout=30, context=ssl._create_unverified_context())
"""
