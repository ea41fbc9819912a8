"""Inspects the files and results of vector indexes."""

from contextlib import suppress

import lance
import numpy as np

from holdfast.errors import NotFound

DIRECTORY = ".vectors/books/"


def keys_of(vectors):
    return [vector.key for vector in vectors]


def files(volume, folder=""):
    return [it.path for it in volume.list(DIRECTORY + folder, recursive=True) if it.is_file]


def download(volume, folder):
    for path in files(volume):
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        with suppress(NotFound):  # Maintenance has just removed it.
            (folder / path).write_bytes(volume.get(path))
    return lance.dataset(folder / DIRECTORY)


def distances(matrix, query, metric):
    if metric == "euclidean":
        return np.linalg.norm(matrix - query, axis=1)
    return 1 - matrix @ query / np.linalg.norm(matrix, axis=1) / np.linalg.norm(query)
