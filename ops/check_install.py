"""Installs Holdfast into a clean environment and runs the README's example outside the checkout.

    python ops/check_install.py ARGUMENT...

The arguments are those of `pip install`: a wheel, a source archive, a folder or a git URL. Other
packages come in their newest versions, whereas the tests run on the locked ones.
"""

import os
import re
import subprocess
import sys
import tempfile
import venv
from pathlib import Path

README = Path(__file__).resolve().parents[1] / "README.md"
STEP_LIMIT_S = 120


def main() -> None:
    """Raises at the first step that fails."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        venv.create(folder / "venv", with_pip=True)
        binaries = folder / "venv" / "bin"
        install = ("install", "--quiet", "--disable-pip-version-check", "--no-compile")
        subprocess.run([binaries / "pip", *install, *sys.argv[1:]], check=True)
        run_example(binaries, folder)
    print("the README's example runs from a clean install")


def run_example(binaries: Path, folder: Path) -> None:
    """Runs `holdfast up`, `holdfast status` and the README's first Python block in `folder`."""
    example = re.findall(r"```python\n(.*?)```", README.read_text(), re.DOTALL)[0]
    # No variable may lead to the checkout or to another cluster.
    variables = {"PATH": os.defpath, "HOME": str(folder)}
    up = (binaries / "holdfast", "up", "--arena", "64")
    with subprocess.Popen(up, cwd=folder, env=variables, stdout=subprocess.PIPE) as cluster:
        assert cluster.stdout is not None
        try:
            # `holdfast up` exits by itself if it does not become ready.
            if not any(line.startswith(b"ready") for line in cluster.stdout):
                raise RuntimeError("`holdfast up` exited before it was ready")
            for command in (("holdfast", "status"), ("python", "-c", example)):
                subprocess.run(
                    [binaries / command[0], *command[1:]],
                    cwd=folder,
                    env=variables,
                    check=True,
                    timeout=STEP_LIMIT_S,
                )
        finally:
            cluster.terminate()
            cluster.communicate(timeout=STEP_LIMIT_S)


if __name__ == "__main__":
    main()
