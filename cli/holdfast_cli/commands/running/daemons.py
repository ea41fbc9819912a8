"""`holdfast metanode` and `holdfast datanode`: run one daemon in the foreground."""

from __future__ import annotations

import runpy
import sys
import traceback
from pathlib import Path
from typing import Annotated

from holdfast_cli.exit_codes import ExitCode
from holdfast_cli.options import path_option

Config = Annotated[Path, path_option("TOML file; see docs/reference/configuration.md.", "--config")]


def metanode(config: Config) -> None:
    """Run one metadata node until SIGTERM.

    Example: [bold]holdfast metanode --config /etc/holdfast/metanode.toml[/]
    """
    _become("holdfast_metanode", config)


def datanode(config: Config) -> None:
    """Run one data node until SIGTERM.

    Example: [bold]holdfast datanode --config /etc/holdfast/datanode.toml[/]
    """
    _become("holdfast_datanode", config)


def _become(module: str, config: Path) -> None:
    sys.argv = [module, "--config", str(config)]
    try:
        runpy.run_module(module, run_name="__main__", alter_sys=True)
    except OSError:
        # Exit here with status 1. The CLI's `main` would turn an OSError into the status of a usage
        # error, and systemd does not restart a daemon that exits with that status.
        traceback.print_exc()
        sys.exit(ExitCode.FAILED)
