"""Starts the product's programs: forked by default, or in an interpreter of their own."""

import os
import subprocess
import sys
import tempfile
from functools import partial
from pathlib import Path

import holdfast
import holdfast_cli
from holdfast.local_cluster import child
from holdfast_kvstore.runtime.forking.client import fork

WAIT_S = 120
_SHARED = ("holdfast_cli.app", "holdfast_cli.connection", "rich.progress")
"""The commands themselves are left out, because they inspect the terminal when imported."""


def start_command(arguments, log, *, environment=os.environ, directory=Path(), modules=()):
    """Forks `holdfast ARGUMENTS`, which ends with the result. Both outputs go to the file `log`."""
    with log.open("ab") as output:
        return fork(
            "holdfast",
            partial(_main, list(map(str, arguments))),
            modules=[*_SHARED, *modules],
            output=(output.fileno(), output.fileno()),
            environment=environment,
            directory=directory,
            ends_with_caller=True,
        )


def run_command(environment, *arguments, status=0):
    """Returns both outputs of a forked command that ends with `status`."""
    with tempfile.NamedTemporaryFile("r") as log:
        process = start_command(arguments, Path(log.name), environment=environment)
        found, printed = process.wait(WAIT_S), log.read()
    assert found == status, printed
    return printed


def _main(arguments):
    sys.argv = ["holdfast", *arguments]
    holdfast_cli.main()


class ExecutedDaemon(holdfast.DaemonProcess):
    """A daemon in a new interpreter. The words of `launcher` come before its command."""

    launcher = ()

    def command(self, lifeline):
        daemon = (self._module, "--config", str(self.config_path))
        return (*self.launcher, sys.executable, "-P", child.__file__, str(lifeline), *daemon)

    def _spawn(self, lifeline, log):
        return subprocess.Popen(
            self.command(lifeline),
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            pass_fds=(lifeline,),
            env={**os.environ, "OPENBLAS_NUM_THREADS": "1"},
            start_new_session=True,
        )
