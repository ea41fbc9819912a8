"""A large wheel to install into a mount."""

from __future__ import annotations

import importlib.metadata
import zipfile
from pathlib import Path


def make_wheel(folder: Path) -> Path:
    """Packs the installed numpy again, so that no network is needed."""
    numpy = importlib.metadata.distribution("numpy")
    lines = (numpy.read_text("WHEEL") or "").splitlines()
    tag = next(line.removeprefix("Tag: ") for line in lines if line.startswith("Tag: "))
    wheel = folder / f"numpy-{numpy.version}-{tag}.whl"
    with zipfile.ZipFile(wheel, "w", zipfile.ZIP_DEFLATED) as archive:
        for file in numpy.files or ():
            if file.suffix != ".pyc" and file.parts[0] != "..":
                archive.write(Path(str(file.locate())), str(file))
    return wheel
