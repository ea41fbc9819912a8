"""Racing writes and reads of whole objects, through both S3 gateways and both mounts."""

from __future__ import annotations

import itertools
import threading
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from random import Random

from tests.chaos.checker import ACKNOWLEDGED_MIN
from tests.chaos.gateways import file_values, mount_calls
from tests.chaos.gateways.errors import rule_broken
from tests.chaos.gateways.models import ABSENT, ObjectCall, is_linearizable
from tests.chaos.gateways.mount import Mount
from tests.chaos.gateways.process import CallFailed, NotSent
from tests.chaos.gateways.s3 import PART_BYTES, S3Gateway
from tests.chaos.history import Violation
from tests.chaos.workloads.interface import Workload
from tests.chaos.world import World

_SIZES = {200: 30, 6_000: 30, 70_000: 25, 1_200_000: 4}
"""Sizes and their weights: inline, replicated, erasure-coded, and of several chunks."""
_CALLS_PER_KEY = 30
_UNKNOWN_PER_KEY_MAX = 3
"""Each write of unknown outcome doubles the search for an order."""
_KEYS_KEPT = 30
_ATTEMPTS_MAX = 8


class Objects(Workload):
    """All threads use one key at a time. Earlier keys are read later, and finally deleted."""

    threads = 5
    pause_s = 0.2

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._gateways = [*world.s3_gateways, *world.mounts]
        self._numbers = itertools.count(1)
        self._lock = threading.Lock()
        self._may_use_mounts = threading.Semaphore(3)
        """A mount waits out a fault, and S3 must get calls meanwhile."""
        self._keys = deque(["object-0"])
        self._calls: defaultdict[str, list[ObjectCall]] = defaultdict(list)
        self._etags: dict[int, str] = {}
        self._violations: list[Violation] = []

    def step(self, random: Random) -> None:
        if not self._may_use_mounts.acquire(blocking=False):
            self._step(random, self.world.s3_gateways)
            return
        try:
            self._step(random, self._gateways)
        finally:
            self._may_use_mounts.release()

    def _step(self, random: Random, gateways: Sequence[S3Gateway | Mount]) -> None:
        key, earlier, expired = self._choose_keys(random)
        gateway = random.choice(gateways)
        draw = random.random()
        if expired:
            self._read(gateway, expired)
            self._delete(gateway, expired)
        elif draw < 0.45:
            self._read(gateway, key if draw < 0.4 else earlier)
        elif draw < 0.55:
            self._delete(gateway, key)
        else:
            self._put(random, gateway, key)
            self._read(random.choice(gateways), key)

    def _choose_keys(self, random: Random) -> tuple[str, str, str]:
        with self._lock:
            calls = list(self._calls[self._keys[-1]])
            unknown = sum(call.outcome == "unknown" for call in calls)
            if len(calls) >= _CALLS_PER_KEY or unknown >= _UNKNOWN_PER_KEY_MAX:
                self._keys.append(f"object-{next(self._numbers)}")
            expired = self._keys.popleft() if len(self._keys) > _KEYS_KEPT else ""
            return self._keys[-1], random.choice(self._keys), expired

    def _put(self, random: Random, gateway: S3Gateway | Mount, key: str) -> None:
        value, size = next(self._numbers), random.choices(list(_SIZES), list(_SIZES.values()))[0]
        seen = [call.value for call in self._calls[key] if call.value in self._etags]
        expected = random.choice((None, ABSENT, *seen[-1:] * 2))
        if isinstance(gateway, Mount):
            expected = ABSENT if expected == ABSENT else None
            content = file_values.encode(key, value, size)
            draft = (f"draft-{value}", content, expected == ABSENT)
            write = partial(gateway.call, mount_calls.publish, key, *draft)
        else:
            in_parts = random.random() < 0.3
            size += PART_BYTES if in_parts and random.random() < 0.1 else 0
            condition = {"IfNoneMatch": "*"} if expected == ABSENT else {}
            condition |= {"IfMatch": self._etags[expected]} if expected else {}
            put = gateway.put_in_parts if in_parts else gateway.put
            write = partial(put, key, file_values.encode(key, value, size), **condition)
        etag = self._write(gateway.name, key, value, expected, write)
        if isinstance(etag, str):
            self._see_etag(key, value, etag)

    def _delete(self, gateway: S3Gateway | Mount, key: str) -> None:
        def delete() -> bool:
            if isinstance(gateway, Mount):
                gateway.call(mount_calls.unlink, key)
            else:
                gateway.delete(key)
            return True

        self._write(gateway.name, key, ABSENT, None, delete)

    def _write(
        self, client: str, key: str, value: int, expected: int | None, write: Callable[[], object]
    ) -> object:
        start_s, result = self.world.now(), None
        try:
            result = write()
            outcome = "ok" if result else "refused"
        except NotSent:
            return None
        except CallFailed:
            outcome = "unknown"
        call = ObjectCall("write", value, start_s, self.world.now(), outcome, expected, client)
        self._calls[key].append(call)
        return result

    def _read(self, gateway: S3Gateway | Mount, key: str) -> bool:
        start_s = self.world.now()
        with suppress(CallFailed):
            content, etag = gateway.get(key)
            times = start_s, self.world.now()
            value = ABSENT if content is None else file_values.decode(key, content)
            self._calls[key].append(ObjectCall("read", value, *times, client=gateway.name))
            if etag and value > 0:
                self._see_etag(key, value, etag)
            return True
        return False

    def _see_etag(self, key: str, value: int, etag: str) -> None:
        if (first := self._etags.setdefault(value, etag)) != etag:
            message = f"v{value} had the ETag {first}, and has {etag} at {self.world.now():.3f} s"
            self._violations.append(Violation("etag_changed", message, key))

    def shortfalls(self) -> list[tuple[str, str]]:
        writes = Counter(
            call.client.partition("-")[0]
            for calls in list(self._calls.values())
            for call in calls
            if (call.kind, call.outcome) == ("write", "ok")
        )
        kinds = {gateway.name.partition("-")[0] for gateway in self._gateways}
        short = (kind for kind in kinds if writes[kind] < ACKNOWLEDGED_MIN)
        return [(kind, f"only {writes[kind]} writes were acknowledged") for kind in short]

    def check(self) -> list[Violation]:
        """Reads the kept keys through every gateway, and checks the history of every key."""
        for gateway in self._gateways:
            gateway.check_running()
            for key in self._keys:
                if not any(self._read(gateway, key) for _ in range(_ATTEMPTS_MAX)):
                    message = f"{gateway.name} cannot read it: {gateway.failures[-1].error}"
                    self._violations.append(Violation("unusable", message, key))
                    break
        for key, calls in self._calls.items():
            if not is_linearizable(calls):
                lines = ["no order explains these calls; v0 is absent, and v-1 is wrong bytes"]
                lines += map(str, sorted(calls, key=lambda call: call.start_s))
                self._violations.append(Violation("not_linearizable", "\n".join(lines), key))
        return self._violations

    def check_last(self) -> list[Violation]:
        """Checks the errors that any workload got from a gateway, and reports each kind once."""
        found: dict[tuple[str, str, str], list[str]] = defaultdict(list)
        for gateway in (*self._gateways, *self.world.subtree_mounts):
            for failure in gateway.failures:
                if rule := rule_broken(gateway.name, failure, self.world.intervals):
                    line = f"{failure.start_s:8.3f} {failure.end_s:8.3f}  {failure.call}"
                    found[rule, gateway.name, failure.error].append(line)
        return [
            Violation(
                rule, "\n".join([f"{len(lines)} calls ended with {error}", *lines[:20]]), name
            )
            for (rule, name, error), lines in found.items()
        ]

    def outcomes(self) -> Counter[str]:
        return sum((gateway.outcomes for gateway in self._gateways), Counter())
