"""Inspects the files and results of vector indexes."""

import lance
import numpy as np

DIRECTORY = ".vectors/books/"


def keys_of(vectors):
    return [vector.key for vector in vectors]


def files(volume, folder=""):
    return [it.path for it in volume.list(DIRECTORY + folder, recursive=True) if it.is_file]


def download(volume, folder):
    for path in files(volume):
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_bytes(volume.get(path))
    return lance.dataset(folder / DIRECTORY)


def distances(matrix, query, metric):
    if metric == "euclidean":
        return np.linalg.norm(matrix - query, axis=1)
    return 1 - matrix @ query / np.linalg.norm(matrix, axis=1) / np.linalg.norm(query)
