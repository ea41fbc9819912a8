"""Types the commands of a tutorial into one shell, and compares their output with the page's.

A block of `sh` is run, and a block of `text` after it is its output on a terminal. The commands are
repeated until they print that if the text before them says "run it again". A block of `python` is
saved under the name in "Save this as `NAME`". The section "Before you start" is left out.
"""

import os
import pty
import re
import select
import signal
import subprocess
import sys
import time
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path

from holdfast.local_cluster.waiting import wait_for
from tests.support.source_files import ROOT

_BLOCK = re.compile(r"(.*?)^```(\w+)\n(.*?)^```", re.MULTILINE | re.DOTALL)
_END = re.compile(r"-- status (\d+) --\n")
_STEP_S = 900
_REPEAT_S = 120


@dataclass
class Step:
    commands: str
    is_repeated: bool = False
    output: str | None = None


def steps_of(name):
    page = (ROOT / "docs/tutorials" / name).read_text()
    steps = []
    for text, language, code in _BLOCK.findall(page[page.index("\n## 1.") :]):
        if language == "text":
            steps[-1].output = code
        elif language == "python":
            (file,) = re.findall(r"Save\sthis\sas\s`(\S+)`", text)
            steps.append(Step(f"cat > {file} <<'END_OF_FILE'\n{code}END_OF_FILE\n"))
        else:
            steps.append(Step(code, "run it again" in " ".join(text.split())))
    return steps


def follow(name, directory, varying, variables=None):
    """Returns the whole output. Each step must print what the page shows, except where the pattern
    `varying` matches or the page has "...". It must succeed, unless the page shows an error."""

    def plain(text):
        return " ".join(re.sub(varying, "N", text).split())

    def succeeds(step):
        status, output = shell.run(step.commands)
        pattern = ".*".join(map(re.escape, plain(step.output or "...").split("...")))
        is_refusal = (step.output or "").startswith("error:")
        return bool(status) == is_refusal and re.fullmatch(pattern, plain(output))

    with closing(Shell(directory, variables or {})) as shell:
        for step in steps_of(name):
            if step.is_repeated:
                wait_for(step.commands, lambda step=step: succeeds(step), _REPEAT_S)
            else:
                assert succeeds(step), f"{shell.transcript}\nwas to end with:\n{step.output}"
        return shell.transcript


class Shell:
    """A user's shell, with `directory` as its home, whose output goes to a terminal."""

    def __init__(self, directory, variables):
        passed = r"HF_HUB_.*|SSL_CERT_.*|.*_CA_BUNDLE"
        environment = {
            **{name: it for name, it in os.environ.items() if re.fullmatch(passed, name)},
            "HF_HOME": os.environ.get("HF_HOME", str(Path.home() / ".cache/huggingface")),
            "HF_HUB_DISABLE_TELEMETRY": "1",
            "HF_HUB_ETAG_TIMEOUT": "300",  # An inherited one of many days overflows epoll.
            "ORT_DISABLE_TELEMETRY": "1",
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.defpath}",
            "HOME": str(directory),
            "LANG": "C.UTF-8",
            "TERM": "dumb",
            **variables,
        }
        self._options = {"cwd": directory, "env": environment}
        self._terminal, other_end = pty.openpty()
        streams = {"stdin": subprocess.PIPE, "stdout": other_end, "stderr": other_end}
        self._process = subprocess.Popen(["bash"], process_group=0, **streams, **self._options)
        os.close(other_end)
        self.transcript = ""

    def run(self, commands):
        """Returns the status of the last command that failed, or else 0, and the output."""
        script = f"status=0; trap 'status=$?' ERR; {{ {commands}}} </dev/null\n"
        self._process.stdin.write(f'{script}echo "-- status $status --"\n'.encode())
        self._process.stdin.flush()
        received, text, end_s = b"", "", time.monotonic() + _STEP_S
        while not (end := _END.search(text)):
            ready, _, _ = select.select([self._terminal], [], [], max(0, end_s - time.monotonic()))
            assert ready, f"{commands}did not end:\n{text}"
            received += os.read(self._terminal, 1 << 16)
            text = received.decode(errors="replace").replace("\r\n", "\n")
        self.transcript += f"$ {commands}{text[: end.start()]}"
        return int(end[1]), text[: end.start()]

    def close(self):
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.communicate()
        os.close(self._terminal)
        subprocess.run(["holdfast", "down"], capture_output=True, timeout=120, **self._options)
