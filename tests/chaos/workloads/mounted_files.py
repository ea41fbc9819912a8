"""Changes in place through one mount after another, each read back through any gateway."""

from __future__ import annotations

import itertools
from collections import defaultdict
from contextlib import suppress
from random import Random

from tests.chaos.gateways import mount_calls
from tests.chaos.gateways.models import Edit, FileModel
from tests.chaos.gateways.mount import Mount
from tests.chaos.gateways.process import CallFailed, NotSent
from tests.chaos.gateways.s3 import S3Gateway
from tests.chaos.history import Violation
from tests.chaos.workloads.interface import Workload
from tests.chaos.world import World

_FILES_KEPT = 20
_OPENS_PER_FILE = 8
_EDIT_BYTES = (1, 700, 4096, 20_000, 300_000)
_ATTEMPTS_MAX = 8


class MountedFiles(Workload):
    """A file is open for most of the time, so that a killed mount has synced data to lose."""

    pause_s = 0.1

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self.threads = 1 if world.mounts else 0
        self._readers = [*world.mounts, *world.mounts, *world.s3_gateways]
        self._numbers = itertools.count()
        self._files: dict[str, FileModel] = {}
        self._current = ""
        self._calls: defaultdict[str, list[str]] = defaultdict(list)
        self._violations: dict[str, Violation] = {}

    def step(self, random: Random) -> None:
        mount, model = random.choice(self.world.mounts), self._files.get(self._current)
        if model is None or model.failed or random.random() < 1 / _OPENS_PER_FILE:
            with suppress(CallFailed):
                self._begin_file(random, mount)
        else:
            self._edit(random, mount, self._current, model)
        if self._current in self._files:
            self._read(random.choice(self._readers), self._current)
            self._read(random.choice(self._readers), random.choice(list(self._files)))

    def _begin_file(self, random: Random, mount: Mount) -> None:
        if len(self._files) == _FILES_KEPT:
            oldest = next(iter(self._files))
            del self._files[oldest]
            mount.call(mount_calls.unlink, oldest)
        path, model = f"file-{next(self._numbers)}", FileModel()
        if random.random() < 0.5:
            mount.call(mount_calls.claim, path)
        else:
            model.content = random.randbytes(random.choice(_EDIT_BYTES))
            random.choice(self.world.s3_gateways).put(path, model.content)
        self._current, self._files[path] = path, model

    def _edit(self, random: Random, mount: Mount, path: str, model: FileModel) -> None:
        edits, contents = [], [model.content]
        for _ in range(random.randint(1, 3)):
            size = len(contents[-1])
            offset = random.choice((size, random.randint(0, size), random.randint(0, size + 9000)))
            data = random.randbytes(random.choice(_EDIT_BYTES)) if random.random() < 0.85 else b""
            edits.append(Edit(offset, data))
            contents.append(edits[-1].applied_to(contents[-1]))
        start_s, acknowledged = self.world.now(), len(edits)
        try:
            mount.call(mount_calls.edit, path, edits, random.uniform(0, 0.5))
        except NotSent:
            return
        except CallFailed as error:
            acknowledged = getattr(error.__cause__, "acknowledged", 0)
            model.failed = edits[acknowledged]
        model.content = contents[acknowledged]
        ranges = [(it.offset, len(it.data) or "truncate") for it in edits]
        self._note(path, start_s, f"{mount.name} edit {ranges}: {acknowledged} acknowledged")

    def _read(self, gateway: S3Gateway | Mount, path: str) -> bool:
        start_s = self.world.now()
        try:
            content, _ = gateway.get(path)
        except CallFailed:
            return False
        problem = "it is missing" if content is None else self._files[path].problem(content)
        self._note(path, start_s, f"{gateway.name} read: {problem or 'ok'}")
        if problem:
            rule = "lost_file" if content is None else "torn_file"
            message = "\n".join([problem, *self._calls[path]])
            self._violations.setdefault(path, Violation(rule, message, path))
        return True

    def _note(self, path: str, start_s: float, text: str) -> None:
        self._calls[path].append(f"  {start_s:8.3f} {self.world.now():8.3f}  {text}")

    def shortfalls(self) -> list[tuple[str, str]]:
        has_edited = any(it.outcomes["mount edit ok"] for it in self.world.mounts)
        return [("mount", "no edit was acknowledged")] if self.threads and not has_edited else []

    def check(self) -> list[Violation]:
        for gateway in (*self.world.mounts, self.world.s3_gateways[0]):
            for path in self._files:
                if not any(self._read(gateway, path) for _ in range(_ATTEMPTS_MAX)):
                    message = f"{gateway.name} cannot read it: {gateway.failures[-1].error}"
                    self._violations.setdefault(path, Violation("unusable", message, path))
                    break
        return list(self._violations.values())
