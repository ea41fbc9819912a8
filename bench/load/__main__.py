"""`python -m bench.load`: quality of service under the load of several tenants."""

from __future__ import annotations

import argparse
import html
import sys
from pathlib import Path

from rich.console import Console

from bench.figure import Figure
from bench.load.scenarios import SCENARIOS
from bench.report import machine, print_table, update_json


def main() -> int:
    """Runs the scenarios, and writes their figures and reports. Returns 1 if a bound is not met."""
    parser = argparse.ArgumentParser(prog="python -m bench.load", description=__doc__)
    parser.add_argument("--only", nargs="+", choices=SCENARIOS, help="run just these scenarios")
    parser.add_argument("--out", type=Path, default=Path("build/load.json"))
    arguments = parser.parse_args()
    console = Console(soft_wrap=True, width=None if sys.stdout.isatty() else 200, highlight=False)
    folder, about = arguments.out.with_suffix("").resolve(), machine()
    folder.mkdir(parents=True, exist_ok=True)
    figures: list[Figure] = []
    for name in arguments.only or SCENARIOS:
        console.print(f"running {name} ...")
        figures += SCENARIOS[name](folder / name)
        update_json(arguments.out, figures, about)
    print_table(figures, console)
    _write_index(folder, figures)
    console.print(f"written to {arguments.out} and {folder / 'index.html'}")
    return 1 if any(figure.verdict == "SHORT" for figure in figures) else 0


def _write_index(folder: Path, figures: list[Figure]) -> None:
    """Writes a page with the figures of this run, and links to locust's report of each tenant."""
    recorder = Console(record=True, width=200, quiet=True)
    print_table(figures, recorder)
    names = sorted(path.name for path in folder.glob("*-*.html"))
    links = "".join(f'<li><a href="{name}">{name.removesuffix(".html")}</a></li>' for name in names)
    (folder / "index.html").write_text(
        '<!DOCTYPE html><meta charset="utf-8"><title>Holdfast load test</title>'
        f"<h1>Holdfast load test</h1><pre>{html.escape(recorder.export_text())}</pre>"
        f"<h2>Reports by scenario and tenant</h2><ul>{links}</ul>\n",
        encoding="utf-8",
    )


if __name__ == "__main__":
    raise SystemExit(main())
