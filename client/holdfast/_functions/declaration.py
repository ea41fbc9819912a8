"""`holdfast.function`, which marks a Python function for `holdfast function run`."""

from __future__ import annotations

import inspect
import re
import sys
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import TypeVar

from holdfast._functions.triggers import checked_spec
from holdfast.errors import InvalidArgument
from holdfast_kvstore.checks import check_integer, check_text
from holdfast_kvstore.objects.names import shortened

Handler = TypeVar("Handler", bound=Callable[..., object])
SPEC_ATTRIBUTE = "holdfast_function"
_NAME = re.compile(r"[A-Za-z0-9_-]{1,100}")
_SECONDS_MAX = 6 * 3600
_BATCH_SIZE_MAX = 10_000
_BATCH_WAIT_S, _BATCH_WAIT_S_MAX = 1.0, 300
_BATCH_BYTES, _BATCH_BYTES_MAX = 6 << 20, 64 << 20


@dataclass(frozen=True, slots=True)
class FunctionSpec:
    """The checked arguments of `function`."""

    name: str
    volume: str
    prefix: str
    suffix: str
    kinds: Sequence[str]
    schedule: str
    topic: str
    backfill: bool
    timeout_s: float
    retries: int
    backoff_s: float
    max_hops: int
    concurrency: int
    batch_size: int
    """0 if the function takes one event, and not a list."""
    batch_wait_s: float
    batch_bytes: int
    module: str = ""
    """The module that defines the function. Empty if `name` was given."""


def function(
    *misplaced: object,
    volume: str = "",
    prefix: str = "",
    suffix: str = "",
    kinds: Iterable[str] | None = None,
    schedule: str = "",
    topic: str = "",
    name: str = "",
    backfill: bool = False,
    timeout: float = 60,
    retries: int = 3,
    backoff: float = 1,
    max_hops: int = 10,
    concurrency: int = 1,
    batch_size: int | None = None,
    batch_wait: float | None = None,
    batch_bytes: int | None = None,
) -> Callable[[Handler], Handler]:
    """Marks a function, which `holdfast function run FILE` then calls for each event.

        @holdfast.function(volume="raw", prefix="docs/", suffix=".txt")
        def shout(event, context):
            text = context.cluster.volume("raw").get(event.path)
            context.cluster.volume("clean").put(event.path, text.upper())

    Args:
        volume: The volume whose changes are the events. Give this, `schedule` or `topic`.
        prefix: What the changed paths must start with.
        suffix: What the changed paths must end with.
        kinds: As for a trigger; by default "put" and "write", which give a file new content.
        schedule: A cron expression in UTC, or an interval such as "30s".
        topic: The topic whose records are the events, from the oldest on.
        name: Identifies the function within the tenant; by default its name in Python.
        backfill: Whether the files that exist when it is first run are events too.
        timeout: Seconds after which a call is killed, and counts as failed.
        retries: How often a failed event is retried before it becomes a dead letter.
        backoff: Seconds before the first retry. The delay doubles with each retry, up to 5 minutes.
        max_hops: Stops loops of functions that trigger each other. The function is not called for
            an event whose `Event.hops` has reached this number.
        concurrency: How many calls each worker makes at a time, each in its own process.
        batch_size: With it, each call gets a list of up to this many events, at most 10,000.
        batch_wait: Seconds that an event waits for its batch to fill: 1 by default, up to 300.
        batch_bytes: The maximum total size of a batch's keys, values and headers: 6 MiB by default,
            up to 64 MiB. A larger event is a batch of its own.
    """
    if misplaced or [bool(volume), bool(schedule), bool(topic)].count(True) != 1:
        raise InvalidArgument("@holdfast.function needs one of volume=, schedule= and topic=")
    if not volume and (prefix or suffix or kinds is not None or backfill):
        raise InvalidArgument("prefix, suffix, kinds and backfill apply only to a volume")
    check_text("topic", topic)
    if not topic:
        kinds = ("put", "write") if volume and kinds is None else kinds
        texts = {"volume": volume, "prefix": prefix, "suffix": suffix, "schedule": schedule}
        kinds = checked_spec(kinds, **texts).kinds
    check_integer("retries", retries, 0, 1_000_000)
    check_integer("max_hops", max_hops, 1, 1_000_000)
    check_integer("concurrency", concurrency, 1, 16)
    source = (volume, prefix, suffix, tuple(kinds or ()), schedule, topic, bool(backfill))
    limits = (_seconds("timeout", timeout), int(retries), _seconds("backoff", backoff))
    batches = _batch_settings(batch_size, batch_wait, batch_bytes)
    spec = FunctionSpec(name, *source, *limits, int(max_hops), int(concurrency), *batches)
    return lambda handler: _marked(handler, spec)


def check_function_name(name: object) -> None:
    """Raises InvalidArgument unless `name` may name a function."""
    if not isinstance(name, str) or not _NAME.fullmatch(name):
        raise InvalidArgument(
            f"function name {shortened(name)} is not valid: use 1 to 100 ASCII letters, digits, "
            "'_' or '-'"
        )


def _marked(handler: Handler, spec: FunctionSpec) -> Handler:
    name = spec.name or getattr(handler, "__name__", "")
    check_function_name(name)
    if hasattr(handler, SPEC_ATTRIBUTE):
        raise InvalidArgument(f"{name} is marked twice: write one function for each source")
    if inspect.isgeneratorfunction(handler) or inspect.isasyncgenfunction(handler):
        raise InvalidArgument(f"{name} is a generator, so a call would not run it: remove yield")
    try:
        _signature_of(handler).bind("event", "context")
    except TypeError:
        raise InvalidArgument(f"{name} must take two arguments: event and context") from None
    module = "" if spec.name else str(handler.__module__)
    setattr(handler, SPEC_ATTRIBUTE, replace(spec, name=name, module=module))
    return handler


def _signature_of(handler: Callable[..., object]) -> inspect.Signature:
    if sys.version_info >= (3, 14):  # An annotation may name what only a type checker imports.
        from annotationlib import Format

        return inspect.signature(handler, follow_wrapped=False, annotation_format=Format.FORWARDREF)
    else:
        return inspect.signature(handler, follow_wrapped=False)


def _batch_settings(size: int | None, wait_s: object, nbytes: int | None) -> tuple[int, float, int]:
    if size is None:
        if wait_s is not None or nbytes is not None:
            raise InvalidArgument("batch_wait and batch_bytes apply only with batch_size")
        return 0, 0.0, _BATCH_BYTES
    wait_s = _BATCH_WAIT_S if wait_s is None else wait_s
    nbytes = _BATCH_BYTES if nbytes is None else nbytes
    check_integer("batch_size", size, 1, _BATCH_SIZE_MAX)
    check_integer("batch_bytes", nbytes, 1, _BATCH_BYTES_MAX)
    if not isinstance(wait_s, int | float) or not 0 <= wait_s <= _BATCH_WAIT_S_MAX:
        raise InvalidArgument(
            f"batch_wait is {wait_s!r}, it must be seconds from 0 to {_BATCH_WAIT_S_MAX}"
        )
    return int(size), float(wait_s), int(nbytes)


def _seconds(what: str, value: object) -> float:
    if not isinstance(value, int | float) or not 0 < value <= _SECONDS_MAX:
        raise InvalidArgument(f"{what} is {value!r}, it must be seconds above 0, up to 6 hours")
    return float(value)
