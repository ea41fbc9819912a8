"""Follows the symbolic links in a volume's paths, by the rules that S3 and fsspec use too."""

from __future__ import annotations

from holdfast import Volume
from holdfast.errors import NotADirectory, NotFound


def followed(volume: Volume, path: str, *, to_write: bool = False) -> str:
    """Returns `path` with all symbolic links resolved. Raises NotFound, PermissionDenied."""
    try:
        return path and str(volume.batch.resolve([path], to_write=to_write)[0])
    except NotFound:
        if path.endswith("/"):
            raise
    # A link to one of its own parent directories resolves only with a final "/", so add one.
    return followed(volume, f"{path}/", to_write=to_write)


def in_real_directory(volume: Volume, path: str, *, to_write: bool = False) -> str:
    """Resolves the links in a path's directories, but not a link after its last "/"."""
    directory, slash, name = path.rpartition("/")
    return followed(volume, directory + slash, to_write=to_write) + name


def path_to_remove(volume: Volume, path: str) -> str:
    """Returns the path that `rm` or `mv` removes. For a symbolic link, that is the link itself."""
    real = in_real_directory(volume, path.removesuffix("/"), to_write=True)
    if not path.endswith("/"):
        return real
    if followed(volume, f"{real}/") != f"{real}/":
        raise NotADirectory("it is a symbolic link: leave out the '/' to act on the link")
    return f"{real}/"
