"""Machines for deployments: each has its own network and its own /etc, /opt, /run and /var/lib.

They are unnamed namespaces, held by children of this process, so nothing outlives a test. A bridge
links them to each other and to nothing else.
"""

import shlex
import subprocess
import sys
from pathlib import Path

from tests.support.privileges import require_namespaces, require_root

COMMAND_S = 180
PATH = "/opt/holdfast/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_SET_UP = """
mount -t tmpfs tmpfs "$1"
for folder in /etc /opt /var/lib; do
    mkdir -p "$1$folder/upper" "$1$folder/work"
    mount -t overlay -o "lowerdir=$folder,upperdir=$1$folder/upper,workdir=$1$folder/work" \
        overlay "$folder"
done
mount -t tmpfs tmpfs /run
rm -rf /etc/holdfast /opt/holdfast /var/lib/holdfast /etc/hosts /etc/resolv.conf
mkdir -p /opt/holdfast/bin
ip link set lo up
echo ready
exec cat
"""


class Machine:
    def __init__(self, name: str, address: str, folder: Path):
        self.name, self.address, self.folder = name, address, folder
        self.daemons: dict[str, subprocess.Popen] = {}
        (folder / "layers").mkdir(parents=True)
        self._holder = subprocess.Popen(
            ["unshare", "--net", "--mount", "sh", "-ec", _SET_UP, "-", folder / "layers"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        assert self._holder.stdout.readline() == "ready\n", "the namespaces could not be set up"
        self.pid = self._holder.pid
        python = shlex.quote(sys.executable)
        self.add_program("python", f'exec {python} "$@"')
        self.add_program("holdfast", f'exec {python} -m holdfast "$@"')

    def path(self, inside: str) -> Path:
        """The path at which this process sees a file of the machine."""
        return Path(f"/proc/{self.pid}/root{inside}")

    def add_program(self, name: str, script: str) -> None:
        program = self.path(f"/opt/holdfast/bin/{name}")
        program.write_text(f"#!/bin/sh\n{script}\n")
        program.chmod(0o755)

    def mount(self, source: Path, target: str, *, read_only: bool = False) -> None:
        self.run("mkdir", "-p", target)
        self.run("mount", "--bind", *(["-o", "ro"] if read_only else []), source, target)

    def run(self, *command, status=0, user=None, variables=None) -> subprocess.CompletedProcess:
        done = subprocess.run(
            self._inside(command, user, variables),
            capture_output=True,
            text=True,
            timeout=COMMAND_S,
        )
        assert status in (None, done.returncode), done.stdout + done.stderr
        return done

    def start(self, name: str, command, user=None, variables=None) -> subprocess.Popen:
        with (self.folder / f"{name}.log").open("a") as log:
            daemon = subprocess.Popen(
                self._inside(command, user, variables), stdout=log, stderr=log
            )
        self.daemons[name] = daemon
        return daemon

    def kill(self, name: str) -> None:
        daemon = self.daemons.pop(name)
        daemon.kill()
        daemon.wait(COMMAND_S)

    def close(self) -> None:
        for name in list(self.daemons):
            self.kill(name)
        self._holder.communicate(timeout=COMMAND_S)

    def _inside(self, command, user, variables) -> list[str]:
        words = ["nsenter", "--target", self.pid, "--net", "--mount", "setpriv", "--pdeathsig=KILL"]
        if user is not None:
            # The checkout and its interpreter may lie in a home directory that is closed to others.
            words += [f"--reuid={user}", f"--regid={user}", "--clear-groups"]
            words += ["--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]
        base = {"PATH": PATH, "HOME": "/nonexistent", "OPENBLAS_NUM_THREADS": "1"}
        words += ["env", "-i", *(f"{k}={v}" for k, v in (base | (variables or {})).items())]
        return [str(word) for word in (*words, *command)]


class Machines:
    """Machines at 10.78.0.1, 10.78.0.2 and so on, which know each other by name."""

    def __init__(self, folder: Path):
        require_root("make machines out of namespaces, with users of their own")
        require_namespaces("--net", "--mount")
        self._folder = folder
        self._names = ["127.0.0.1 localhost"]
        self.all: dict[str, Machine] = {}
        self._switch = Machine("switch", "", folder / "switch")
        self._switch.run("sh", "-ec", "ip link add lan type bridge; ip link set lan up")

    def __getitem__(self, name: str) -> Machine:
        return self.all[name]

    def add(self, name: str, *aliases: str) -> Machine:
        number = len(self.all) + 1
        machine = self.all[name] = Machine(name, f"10.78.0.{number}", self._folder / name)
        link = f"ip link add port{number} type veth peer name eth0 netns {machine.pid}"
        self._switch.run("sh", "-ec", f"{link}; ip link set port{number} master lan up")
        address = f"ip address add {machine.address}/24 dev eth0"
        machine.run("sh", "-ec", f"{address}; ip link set eth0 up")
        self._names += [f"{machine.address} {one}" for one in (name, *aliases)]
        for each in self.all.values():
            each.path("/etc/hosts").write_text("".join(f"{line}\n" for line in self._names))
        return machine

    def logs(self) -> str:
        """The end of every daemon's log."""
        paths = sorted(self._folder.glob("*/*.log"))
        return "".join(f"\n== {path}\n{path.read_text()[-1500:]}" for path in paths)

    def __enter__(self):
        return self

    def __exit__(self, *exc_info):
        for machine in (*self.all.values(), self._switch):
            machine.close()
