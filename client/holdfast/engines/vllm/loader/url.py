"""The address of a model in a volume."""

from __future__ import annotations

import re
from dataclasses import dataclass

from holdfast.errors import InvalidArgument
from holdfast_kvstore.objects.names import encode_path, shortened, split_volume_name

LOAD_FORMAT = "holdfast"
_SCHEME = "holdfast://"
_URL = re.compile(r"holdfast://([^/#]+)(?:/(.*?))?/?(?:#([0-9a-f]{64}))?", re.DOTALL)


def is_model_url(name: object) -> bool:
    """Returns whether a model's name is meant as the address of a directory in a volume."""
    return isinstance(name, str) and name.startswith(_SCHEME)


def version_in(name: str) -> str | None:
    """Returns the version that a model's name requires, if it is the URL of a model in a volume."""
    return ModelUrl.parse(name).version if is_model_url(name) else None


@dataclass(frozen=True, slots=True)
class ModelUrl:
    """A parsed URL of the form `holdfast://VOLUME[@SNAPSHOT]/DIRECTORY[#VERSION]`."""

    volume: str
    prefix: str
    """The directory. It is empty or ends with "/"."""
    version: str | None = None
    """The `StoredModel.version` that the directory must have; None accepts any."""

    @classmethod
    def parse(cls, text: str) -> ModelUrl:
        """Raises InvalidArgument unless `text` is such a URL."""
        found = _URL.fullmatch(text)
        if found is None:
            raise InvalidArgument(
                f"{shortened(text)} is not a URL of the form {_SCHEME}VOLUME[@SNAPSHOT]/DIRECTORY"
            )
        volume, directory, version = found.groups()
        split_volume_name(volume)
        encode_path(directory or "")
        return cls(volume, f"{directory}/" if directory else "", version)

    @property
    def directory(self) -> str:
        """The URL without the version. It ends with "/"."""
        return f"{_SCHEME}{self.volume}/{self.prefix}"

    def __str__(self) -> str:
        return self.directory if self.version is None else f"{self.directory}#{self.version}"
