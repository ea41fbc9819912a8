"""The SDK's own client, connected over stdio to a real `holdfast mcp`."""

import re
import sys
from contextlib import ExitStack, contextmanager

import pytest
from anyio.from_thread import start_blocking_portal
from mcp import Client, StdioServerParameters

from holdfast_gateways.mcp.server import VolumeServer

CURSOR = re.compile(r'\n?\[Not finished: repeat the call with cursor="(.*)"\.\]')


class Agent:
    """`agent.read(path="a")` calls a tool, and returns its text."""

    def __init__(self, portal, session):
        self._portal, self._session = portal, session

    def tools(self):
        return {it.name: it for it in self._portal.call(self._session.list_tools).tools}

    def call(self, tool, arguments):
        result = self._portal.call(self._session.call_tool, tool, arguments)
        (content,) = result.content
        assert len(content.text.encode()) < 40_000
        return bool(result.is_error), content.text

    def __getattr__(self, tool):
        def succeeds(**arguments):
            failed, text = self.call(tool, arguments)
            assert not failed, text
            return text

        return succeeds

    def refused(self, tool, **arguments):
        failed, text = self.call(tool, arguments)
        assert failed, text
        return text

    def paged(self, tool, between=lambda lines: None, **arguments):
        """Returns the lines of all pages, without notes."""
        lines, cursor = [], ""
        while cursor is not None:
            text = getattr(self, tool)(**arguments, cursor=cursor)
            cursor = (found := CURSOR.search(text)) and found[1]
            shown = [it for it in text.split("\n") if not re.fullmatch(r"\[.*\.\]", it)]
            between(shown)
            lines += shown
        return lines


@contextmanager
def _connected(server):
    with start_blocking_portal() as portal:
        with portal.wrap_async_context_manager(Client(server, read_timeout_seconds=120)) as session:
            yield Agent(portal, session)


@pytest.fixture
def serve(flash_cluster, client, tmp_path):
    """Starts `holdfast mcp` for a volume, under a new key with this scope."""
    with ExitStack() as stack:

        def start(name, **scope):
            key = client.keys.create(**scope or {"volumes": [name]})
            command = ["-m", "holdfast", "--deadline", "60", "mcp", f"holdfast://{name}"]
            variables = {
                "HOLDFAST_ADDRESS": flash_cluster.address,
                "HOLDFAST_KEY": "env:AGENT_KEY",
                "AGENT_KEY": key.token,
                "HOME": str(tmp_path),
            }
            server = StdioServerParameters(command=sys.executable, args=command, env=variables)
            return stack.enter_context(_connected(server))

        yield start


@pytest.fixture
def attach(client):
    """As `serve`, but in this process, which saves the second that a server takes to start."""
    with ExitStack() as stack:

        def start(name, cluster=client, cache_bytes=1 << 20):
            return stack.enter_context(_connected(VolumeServer(cluster, name, cache_bytes)))

        yield start


@pytest.fixture
def clone(volume, volume_name):
    """A clone of `volume`, which has one file."""
    volume.put("a.txt", b"one\n")
    return volume.clone(volume_name())
