"""Unpacks the Python sources of vLLM releases, for the case `vllm-contract`.

    python ops/engines/vllm_sources.py [VERSION...]

They go to build/engines/vllm-sources/VERSION. Only vLLM 0.32 has a build for CPUs; the sources of
newer ones are laid over its environment, which is enough to run their scheduler.
"""

import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path

SOURCES = Path(__file__).resolve().parents[2] / "build" / "engines" / "vllm-sources"
TESTED = ("0.35.0", "0.36.0")


def main() -> None:
    """Fetches each version that the command line names, or those that the tests need."""
    SOURCES.mkdir(parents=True, exist_ok=True)
    for version in sys.argv[1:] or TESTED:
        if (SOURCES / version).exists():
            continue
        # Unpacked beside its place and then renamed, so that an interrupted run leaves no part.
        with tempfile.TemporaryDirectory(dir=SOURCES.parent) as folder:
            options = ("--quiet", "--no-deps", "--only-binary", ":all:", "--dest", folder)
            command = (sys.executable, "-m", "pip", "download", *options, f"vllm=={version}")
            subprocess.run(command, check=True, timeout=900)
            (wheel,) = Path(folder).glob("*.whl")
            with zipfile.ZipFile(wheel) as packed:
                names = [name for name in packed.namelist() if name.endswith(".py")]
                packed.extractall(Path(folder) / version, names)
            (Path(folder) / version).rename(SOURCES / version)


if __name__ == "__main__":
    main()
