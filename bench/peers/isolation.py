"""Keeps the servers of peers off the machine's network."""

from __future__ import annotations

import os
import sys

_ISOLATED = "HOLDFAST_BENCH_ISOLATED"


def is_isolated() -> bool:
    """Returns whether this program runs in the namespaces of `enter_private_namespaces`."""
    return bool(os.environ.get(_ISOLATED))


def enter_private_namespaces() -> None:
    """Restarts this program with a network that has only loopback, and mounts that end with it.

    Mooncake and InfiniStore listen on every interface, without authentication.
    """
    if is_isolated():
        return
    os.environ[_ISOLATED] = "1"
    user = [] if os.geteuid() == 0 else ["--map-root-user"]
    script = 'PATH="$PATH:/usr/sbin:/sbin" ip link set lo up && exec "$@"'
    unshare = ["unshare", "--net", "--mount", *user]
    os.execvp("unshare", [*unshare, "sh", "-c", script, "sh", *sys.orig_argv])
