"""Unpacks the Python sources of vLLM releases, for the content test and the case `vllm-contract`.

    python ops/engines/vllm_sources.py [VERSION...]

They go to build/engines/vllm-sources/VERSION. vLLM's scheduler runs from them with a few small
libraries, which go to build/engines/vllm-libraries.
"""

import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path

ENGINES = Path(__file__).resolve().parents[2] / "build" / "engines"
SOURCES = ENGINES / "vllm-sources"
LIBRARIES = ENGINES / "vllm-libraries"
TESTED = ("0.32.0", "0.35.0", "0.36.0")
_PINNED = ("cbor2==6.3.0", "msgspec==0.23.0", "psutil==7.2.2", "pyzmq==27.3.0", "regex==2026.11.19")


def main() -> None:
    """Fetches each version that the command line names, or those that the tests need."""
    SOURCES.mkdir(parents=True, exist_ok=True)
    # Each is unpacked beside its place and then renamed, so that an interrupted run leaves no part.
    with tempfile.TemporaryDirectory(dir=ENGINES) as temporary:
        folder = Path(temporary)
        if not LIBRARIES.exists():
            _pip("install", "--target", str(folder / "libraries"), *_PINNED)
            (folder / "libraries").rename(LIBRARIES)
        for version in sys.argv[1:] or TESTED:
            if not (SOURCES / version).exists():
                _pip("download", "--dest", temporary, f"vllm=={version}")
                (wheel,) = folder.glob("*.whl")
                with zipfile.ZipFile(wheel) as packed:
                    names = [name for name in packed.namelist() if name.endswith(".py")]
                    packed.extractall(folder / version, names)
                wheel.unlink()
                (folder / version).rename(SOURCES / version)


def _pip(command: str, *arguments: str) -> None:
    options = ("--quiet", "--disable-pip-version-check", "--no-deps", "--only-binary", ":all:")
    pip = (sys.executable, "-m", "pip", command, *options, *arguments)
    subprocess.run(pip, check=True, timeout=900)


if __name__ == "__main__":
    main()
