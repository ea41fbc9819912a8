"""The process in which a worker loads a file and calls its functions, one call at a time."""

from __future__ import annotations

import asyncio
import contextlib
import importlib.machinery
import importlib.util
import inspect
import os
import signal
import socket
import sys
import traceback
from collections.abc import Callable
from dataclasses import asdict
from pathlib import Path
from typing import Any

from holdfast import ConfigInvalid, Event, FunctionContext
from holdfast._events import parsed_event
from holdfast._functions.declaration import SPEC_ATTRIBUTE, FunctionSpec
from holdfast._functions.registry import HOPS_HEADER
from holdfast._volumes.namespace import Namespace
from holdfast.worker.channel import Channel
from holdfast.worker.process import Connection

_ERROR_CHARACTERS_MAX = 1000
_Handlers = dict[str, Callable[..., object]]


def main(channel_descriptor: int, lifeline: int) -> None:
    """Loads the file and reports its functions. Then runs each call and reports any error."""
    _die_with_worker(channel_descriptor, lifeline)
    os.set_inheritable(channel_descriptor, False)
    channel = Channel(socket.socket(fileno=channel_descriptor))
    start = channel.receive()
    _send_hops_with_boto3()
    try:
        handlers = _load(Path(os.fsdecode(start["path"])))
        cluster = Connection(**start["connection"]).open()
    except BaseException as error:  # The file may raise anything, also SystemExit.
        channel.send({"error": _report(error)})
        return
    channel.send({"specs": [asdict(getattr(it, SPEC_ATTRIBUTE)) for it in handlers.values()]})
    with cluster, asyncio.Runner() as runner:
        while True:
            call = channel.receive()
            events = [parsed_event(Event(**record)) for record in call["records"]]
            context = FunctionContext(cluster, call["name"], call["attempt"], events[0].hops + 1)
            Namespace.hops, failure, handler = context.hops, "", handlers[context.name]
            argument = events if getattr(handler, SPEC_ATTRIBUTE).batch_size else events[0]
            try:
                if inspect.iscoroutine(result := handler(argument, context)):
                    runner.run(result)
            except BaseException as error:
                failure = _report(error)
            channel.send({"error": failure})


def _die_with_worker(channel_descriptor: int, lifeline: int) -> None:
    """Starts a process that kills this process group when the worker ends, however it ends.

    Otherwise a call could go on while another worker has taken over its event. A thread would not
    do, because native code may hold the interpreter lock.
    """
    if os.fork() == 0:
        os.close(channel_descriptor)
        os.read(lifeline, 1)
        os.killpg(0, signal.SIGKILL)
    os.close(lifeline)


def _send_hops_with_boto3() -> None:
    """Adds the hop count to the requests of each S3 client that is created from now on."""
    try:
        from botocore.handlers import BUILTIN_HANDLERS
    except ImportError:
        return

    def add_header(params: dict[str, Any], **_: object) -> None:
        params["headers"][HOPS_HEADER] = str(Namespace.hops)

    BUILTIN_HANDLERS.append(("before-call.s3", add_header))


def _load(path: Path) -> _Handlers:
    """Imports the file as Python would, under its own name, with its folder on the path."""
    name = f"{path.stem}_functions" if path.stem in sys.modules else path.stem
    source = path.read_bytes()
    if source[:2] in (b"\xff\xfe", b"\xfe\xff"):
        raise ConfigInvalid("the file is in UTF-16, which Python cannot read: save it as UTF-8")
    loader = importlib.machinery.SourceFileLoader(name, str(path))
    spec = importlib.util.spec_from_file_location(name, path, loader=loader)
    assert spec is not None, "a loader was given"
    module = sys.modules[name] = importlib.util.module_from_spec(spec)
    sys.path.insert(0, str(path.parent))
    sys.argv[:] = [str(path)]
    exec(compile(source, path, "exec", dont_inherit=True), vars(module))  # noqa: S102
    handlers: _Handlers = {}
    for value in list(vars(module).values()):
        declared = inspect.getattr_static(value, SPEC_ATTRIBUTE, None)
        if not isinstance(declared, FunctionSpec):
            continue
        if handlers.setdefault(declared.name, value) is not value:
            raise ConfigInvalid(f"two functions have the name {declared.name!r}")
    if not handlers:
        raise ConfigInvalid("it has no function that is marked with @holdfast.function(...)")
    return handlers


def _report(error: BaseException) -> str:
    """Prints the traceback without this module's frames, and returns a summary of the error."""
    frames = error.__traceback__
    while frames is not None and frames.tb_frame.f_code.co_filename == __file__:
        frames = frames.tb_next
    if frames is not None:
        traceback.print_exception(type(error), error, frames)
    return f"{type(error).__name__}: {error}"[:_ERROR_CHARACTERS_MAX]


if __name__ == "__main__":
    with contextlib.suppress(ConnectionError):  # The worker has ended.
        main(int(sys.argv[1]), int(sys.argv[2]))
