"""Lets pyiceberg read and write the files of one volume, and nothing else."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any

from pyiceberg.io import FileIO, InputFile, OutputFile

from holdfast import Volume
from holdfast.errors import InvalidArgument
from holdfast_gateways.tables.corrections import correct_pyiceberg

_LOCATION = re.compile(r"s3[an]?://([^/]+)/(.+)", re.DOTALL)

correct_pyiceberg()


class VolumeFileIO(FileIO):
    """Maps `s3://VOLUME/path` to a path of `volume`.

    Iceberg stores absolute locations, so a table in a clone still names the volumes in which it was
    written, its `origins`. Their locations map to `volume` too, which has the same files.
    """

    def __init__(self, volume: Volume, origins: Iterable[str] = ()) -> None:
        super().__init__()
        self.volume = volume
        self.bucket = volume.name.partition("@")[0]
        self.origins = sorted({self.bucket, *origins})

    def path_of(self, location: str) -> str:
        """Returns the path in the volume. Raises InvalidArgument for a location elsewhere."""
        match = _LOCATION.fullmatch(location)
        if not match or match[1] not in self.origins or {"", ".", ".."} & {*match[2].split("/")}:
            raise InvalidArgument(
                f"the location {location!r} is not a path in the warehouse: it must have the form "
                f"s3://{self.bucket}/PATH"
            )
        return match[2]

    def location_of(self, path: str) -> str:
        return f"s3://{self.bucket}/{path}"

    def new_input(self, location: str) -> _File:
        return _File(location, self.volume, self.path_of(location))

    def new_output(self, location: str) -> _File:
        """Returns a file to write. It appears when it is closed."""
        return self.new_input(location)

    def delete(self, location: str | InputFile | OutputFile) -> None:
        path = self.path_of(location if isinstance(location, str) else location.location)
        self.volume.delete(path, missing_ok=True)


class _File(InputFile, OutputFile):
    def __init__(self, location: str, volume: Volume, path: str) -> None:
        super().__init__(location)
        self._volume, self._path = volume, path

    def __len__(self) -> int:
        return self._volume.stat(self._path).size

    def exists(self) -> bool:
        return self._volume.exists(self._path)

    def open(self, seekable: bool = True) -> Any:
        return self._volume.open(self._path, "rb")

    def create(self, overwrite: bool = False) -> Any:
        return self._volume.open(self._path, "wb" if overwrite else "xb")

    def to_input_file(self) -> InputFile:
        return self
