"""Makes daemons lose their disks."""

from __future__ import annotations

from contextlib import contextmanager


def state_of(daemon):
    return daemon.config_path.parent / "state"


def flash_of(node):
    return node.config_path.parent / "flash"


@contextmanager
def paused(daemon):
    daemon.pause()
    try:
        yield
    finally:
        daemon.resume()


def lose_disks(local, nodes):
    for node in nodes:
        node.kill()
    for node in nodes:
        flash = flash_of(node)
        size = flash.stat().st_size
        flash.unlink()
        with flash.open("wb") as empty:
            empty.truncate(size)
        node.start()
    local.wait_for_nodes(len(local.data_nodes))
