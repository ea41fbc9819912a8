"""Lists the folders of running daemons, which replace their checkpoints at any moment."""

import os
from pathlib import Path


def files_below(folder, pattern="*"):
    """As `Path.rglob` for files, which fails if a folder is removed while it searches."""
    paths = (Path(parent, name) for parent, _, names in os.walk(folder) for name in names)
    return [path for path in paths if path.match(pattern)]
