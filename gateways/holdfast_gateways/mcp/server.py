"""Builds the server from the tools that the key may use."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextlib import suppress
from functools import wraps
from threading import Lock
from typing import Any

from mcp.server.mcpserver import MCPServer
from mcp.server.mcpserver.exceptions import ToolError
from mcp.types import ToolAnnotations

from holdfast import Cluster, Volume
from holdfast.errors import (
    ConditionFailed,
    HoldfastError,
    NotFound,
    OutcomeUnknown,
    PermissionDenied,
)
from holdfast_gateways.mcp.checkpoints import Checkpoints
from holdfast_gateways.mcp.files import FileTools
from holdfast_gateways.mcp.pages import clipped
from holdfast_gateways.mcp.review import ReviewTools
from holdfast_gateways.mcp.search import SearchTools
from holdfast_gateways.mcp.text_cache import TextCache
from holdfast_kvstore.version import VERSION

_TURN_S = 120
_ADVICE: dict[type[HoldfastError], str] = {
    ConditionFailed: ". Look at the present state with read or diff, and then try again.",
    OutcomeUnknown: ". The change may have been made: check that before you repeat it.",
    PermissionDenied: ". Do not try again: only the user can grant that.",
}
_INSTRUCTIONS = (
    "These tools work on the files of the Holdfast volume {name!r}, which are not on the local "
    "disk. Paths start at the volume's root. Lines in square brackets are notes, not content."
)


class VolumeServer(MCPServer[None]):
    """Serves one volume under the key of `cluster`. It runs one tool at a time.

    Args:
        cluster: The client.
        name: `volume`, or `volume@snapshot`.
        cache_bytes: The memory for the files that grep has fetched.
    """

    def __init__(self, cluster: Cluster, name: str, cache_bytes: int) -> None:
        instructions = _INSTRUCTIONS.format(name=name)
        super().__init__(
            "holdfast", instructions=instructions, version=VERSION, log_level="WARNING"
        )
        volume = cluster.volume(name)
        origin = _origin(cluster, name)
        # The base may hold what was deleted before the key was issued, so it needs the same rights.
        sees_base = origin is not None and all(
            prefix.startswith(origin.permitted_prefixes(action))
            for action in ("read", "list")
            for prefix in volume.permitted_prefixes(action)
        )
        self._turn = Lock()
        self._parameters: dict[str, list[str]] = {}
        self._checkpoints = checkpoints = Checkpoints(cluster, volume)
        files, review = FileTools(volume, checkpoints), ReviewTools(volume, checkpoints, sees_base)
        search = SearchTools(volume, TextCache(volume, cache_bytes))
        self._offer(search.list, files.read, search.glob, search.grep, reads=True)
        if sees_base or "" in volume.permitted_prefixes("list"):
            self._offer(review.diff, reads=True)
        if volume.is_snapshot:
            return
        if volume.permitted_prefixes("create"):
            self._offer(files.write, files.move, files.delete)
        if writable := volume.permitted_prefixes("write"):
            self._offer(files.edit)
        if "" in writable:
            self._offer(checkpoints.checkpoint, destroys=False)
            self._offer(checkpoints.undo)
        if origin is not None and origin.permitted_prefixes("create"):
            self._offer(review.merge)
        if origin is not None and origin.permitted_prefixes("read") and writable:
            self._offer(review.pull, review.resolve)

    async def call_tool(self, name: str, arguments: dict[str, Any], *rest: Any, **more: Any) -> Any:
        """Refuses unknown arguments, which the SDK ignores: a misspelled `dry_run` would merge."""
        known = self._parameters.get(name)
        if known is not None and (unknown := [it for it in arguments if it not in known]):
            raise ToolError(clipped(f"{name} takes only {', '.join(known)}: leave out {unknown}"))
        return await super().call_tool(name, arguments, *rest, **more)

    def _offer(
        self, *tools: Callable[..., str], reads: bool = False, destroys: bool = True
    ) -> None:
        hints = ToolAnnotations(
            read_only_hint=reads, destructive_hint=destroys and not reads, open_world_hint=False
        )
        for tool in tools:
            self._parameters[tool.__name__] = list(inspect.signature(tool).parameters)
            text = " ".join((tool.__doc__ or "").split())
            self.add_tool(
                self._guarded(tool), description=text, annotations=hints, structured_output=False
            )

    def _guarded(self, tool: Callable[..., str]) -> Callable[..., str]:
        @wraps(tool)
        def call(**arguments: Any) -> str:
            if not self._turn.acquire(timeout=_TURN_S):
                raise ToolError("an earlier call is still running: try again")
            try:
                result = tool(**arguments) + self._checkpoints.warning
                self._checkpoints.warning = ""
                return result
            except HoldfastError as error:
                advice = _ADVICE.get(type(error), ". Try again." * error.retryable)
                raise ToolError(clipped(error.message) + advice) from None
            finally:
                self._turn.release()

        return call


def _origin(cluster: Cluster, name: str) -> Volume | None:
    """Returns the origin of a clone, if it exists and the key has any right in it."""
    if origin := cluster.volume(name.partition("@")[0]).info().origin:
        with suppress(NotFound, PermissionDenied):
            return cluster.volume(origin.partition("@")[0])
    return None
