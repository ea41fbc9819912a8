"""Resolves `requirements.lock`: every dependency, pinned, with hashes; and
`ops/compiler.lock`: a C++ compiler for the tests of machines that have none.

Run by `make lock`. The locks name no registry, so that they install from whichever one is set up.
"""

import subprocess
import sys
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
LOCK = ROOT / "requirements.lock"
COMPILER_LOCK = ROOT / "ops" / "compiler.lock"
LOCKED_EXTRAS = ("dev", "buckets", "mcp", "streams", "tables", "vectors", "demo")
LOCKED_AT_LOWEST = ("grpcio", "protobuf")
"""Prefixes of the dependencies that engines hold back. Tests run on their lower bounds."""


def main() -> int:
    """Writes the locks; returns the resolver's exit status."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extra = project["optional-dependencies"]
    runtime = [
        line.replace(">=", "==") if line.startswith(LOCKED_AT_LOWEST) else line
        for line in project["dependencies"]
    ]
    optional = [line for name in LOCKED_EXTRAS for line in extra[name]]
    return _resolve([*runtime, *optional], LOCK) or _resolve(extra["compiler"], COMPILER_LOCK)


def _resolve(wanted: list[str], lock: Path) -> int:
    resolver = [
        *(sys.executable, "-m", "uv", "pip", "compile", "-", "--quiet", "--universal"),
        *("--python-version", "3.11", "--generate-hashes", "--no-annotate", "--no-header"),
        *("--no-emit-index-url", "--no-emit-find-links", "--output-file", str(lock)),
        *(["--upgrade"] if "--upgrade" in sys.argv else []),
    ]
    return subprocess.run(resolver, input="\n".join(wanted), text=True, check=False).returncode


if __name__ == "__main__":
    sys.exit(main())
