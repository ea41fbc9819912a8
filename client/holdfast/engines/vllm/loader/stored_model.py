"""One version of a model's directory in a volume."""

from __future__ import annotations

import fcntl
import hashlib
import json
import os
import posixpath
import re
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Self

from holdfast import Cluster, Entry, PinnedFile, Volume
from holdfast.engines.vllm.loader.header import CHUNK_BYTES, Header, read_header
from holdfast.engines.vllm.loader.url import ModelUrl
from holdfast.errors import (
    ConditionFailed,
    Corrupt,
    FailedPrecondition,
    HoldfastError,
    InvalidArgument,
    NotFound,
)
from holdfast_kvstore.objects.weights import AT_EVERY_PATH, MODEL_FILES_MAX, SAFETENSORS, SUPERSEDED
from holdfast_kvstore.runtime.files import sync

_INDEX = ".safetensors.index.json"
_CONSOLIDATED = "consolidated"
_NUMBERED = re.compile(r"(.+)-\d+-of-(\d+)\.safetensors")
_SMALL_FILE_BYTES = 64 << 20
"""The largest non-safetensors file that is copied. Larger ones hold weights in other formats."""
_LOCAL_BYTES_MAX = 2 << 30
_TURN_S, _TURN_POLL_S = 60.0, 0.01


class StoredModel:
    """The safetensors files and the small files below a directory, each pinned to one version.

    Hidden files are left out. Use it as a context manager, or close it.

    Raises:
        NotFound: The directory is empty, or one of its symbolic links leads nowhere.
        ConditionFailed: The URL has a version, and the directory has another one.
        FailedPrecondition: An upload that replaces the weights has not finished.
    """

    def __init__(self, cluster: Cluster, url: ModelUrl) -> None:
        self.volume: Volume = cluster.volume(url.volume)
        self.cluster = cluster
        self._url = url
        self._headers: dict[str, Header] = {}
        self._folder: Path | None = None
        self.files: dict[str, PinnedFile[Entry]] = {}
        """The pinned files by their paths within the directory, sorted bytewise."""
        with ExitStack() as pins:
            for name in self._names():
                file = pins.enter_context(self._pin(name))
                if name.endswith(SAFETENSORS) or file.info.size <= _SMALL_FILE_BYTES:
                    self.files[name] = file
            contents = [(name, file.content_id()) for name, file in self.files.items()]
            self.version = hashlib.sha256(json.dumps(contents).encode()).hexdigest()
            """A digest that changes whenever a file's name or content changes."""
            if url.version not in (None, self.version):
                raise ConditionFailed(
                    f"the files in {url.directory} have changed since the engine first read them: "
                    "start it again, and serve a snapshot (VOLUME@SNAPSHOT) if they keep changing"
                )
            if not self.files:
                raise NotFound(f"{url.directory} is not a directory with a model's files")
            self._check_uploaded()
            self._pins = pins.pop_all()

    @property
    def url(self) -> ModelUrl:
        """The model's URL, pinned to this version."""
        return replace(self._url, version=self.version)

    def header(self, name: str) -> Header:
        """Returns the header of a safetensors file. See `read_header` for its errors."""
        if name not in self._headers:
            file, url = self.files[name], self._url.directory + name
            # Each read of a volume fetches whole chunks, so the local copy is preferred.
            if self._folder is not None:
                start = (self._folder / name).read_bytes()
            else:
                start = file.read(0, CHUNK_BYTES)
            self._headers[name] = read_header(file, url, start)
        return self._headers[name]

    def check_complete(self) -> None:
        """Raises NotFound if weights are missing, and Corrupt for an index that is invalid."""
        if not any(name.endswith(SAFETENSORS) for name in self.files):
            raise NotFound(
                f"{self._url.directory} has no {SAFETENSORS} file, and the load format holdfast "
                "reads no other format"
            )
        # Mistral's repositories have two sets of weights, and vLLM prefers the consolidated one.
        weights = [name for name in self.files if name.endswith(SAFETENSORS) and "/" not in name]
        consolidated = [name for name in weights if name.startswith(_CONSOLIDATED)]
        index = (_CONSOLIDATED if consolidated else "model") + _INDEX
        if index not in self.files:
            self._check_numbered(consolidated or weights)
        elif missing := self._shards(index) - self.files.keys():
            raise NotFound(
                f"{self._url.directory}{min(missing)} is missing, although {index} lists it: "
                "copy the model again"
            )

    def check_unchanged(self) -> None:
        """Raises ConditionFailed if the directory no longer has this version.

        A writer may have been half-way through replacing the files when they were pinned.
        """
        StoredModel(self.cluster, self.url).close()

    def local_copy(self, root: Path) -> Path:
        """Returns a folder below `root` from which an engine can read everything but the weights.

        The folder is named by the version, and appears atomically. Of the checkpoint's safetensors
        files it has only the headers, from which vLLM learns about tied and quantized tensors.
        """
        folder = root / self.version
        if not folder.is_dir():
            root.mkdir(parents=True, exist_ok=True)
            with _turn_at(root):
                if not folder.is_dir():
                    self._copy(root, folder)
        self._folder = folder
        return folder

    def _copy(self, root: Path, folder: Path) -> None:
        whole = [name for name in self.files if self._is_copied_whole(name)]
        if sum(self.files[name].info.size for name in whole) > _LOCAL_BYTES_MAX:
            raise InvalidArgument(
                f"{self._url.directory} has more than {_LOCAL_BYTES_MAX >> 30} GiB of files beside "
                "its weights: name a directory that holds only one model"
            )
        with tempfile.TemporaryDirectory(prefix=".partial-", dir=root) as temporary:
            partial = Path(temporary, self.version)
            for name, file in self.files.items():
                content = file.read() if self._is_copied_whole(name) else self.header(name).raw
                _write_durably(partial / name, content)
            try:
                partial.rename(folder)
            except OSError:
                if not folder.is_dir():  # Another process may have created it first.
                    raise

    def close(self) -> None:
        self._pins.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close()

    def _names(self) -> Iterator[str]:
        prefix = self._url.prefix
        for count, entry in enumerate(self.volume.list(prefix, recursive=True), 1):
            if count > MODEL_FILES_MAX:
                raise InvalidArgument(
                    f"{self._url.directory} has more than {MODEL_FILES_MAX} files: name a "
                    "directory that holds only one model"
                )
            name = entry.path.removeprefix(prefix)
            # Skip hidden files, directories, and S3 keys that would escape from a local folder.
            if all(part and not part.startswith(".") for part in name.split("/")):
                yield name

    def _pin(self, name: str) -> PinnedFile[Entry]:
        try:
            return self.volume.pin(self._url.prefix + name)
        except NotFound as error:
            raise NotFound(
                f"cannot open {self._url.directory}{name}: {error}; if it is a symbolic link from "
                "the Hugging Face cache, copy the model with `holdfast cp -r --dereference`"
            ) from None

    def _is_copied_whole(self, name: str) -> bool:
        """Returns whether the local copy has all of a file, or only its header. vLLM opens small
        safetensors files in subfolders itself, such as a pooling layer's."""
        is_small = self.files[name].info.size <= _SMALL_FILE_BYTES
        return not name.endswith(SAFETENSORS) or ("/" in name and is_small)

    def _check_uploaded(self) -> None:
        """Raises if a pinned file is superseded, or has been replaced since it was pinned."""
        weights = [file.info for name, file in self.files.items() if name.endswith(SAFETENSORS)]
        found = self.volume.objects.stat_many((it.path, None) for it in weights)
        for pinned, info in zip(weights, found, strict=True):
            if isinstance(info, HoldfastError):
                raise info
            is_superseded = info.xattrs.get(SUPERSEDED) in (AT_EVERY_PATH, pinned.path.encode())
            if is_superseded or info.etag != pinned.etag:
                raise FailedPrecondition(
                    f"{self._url.directory} may mix two models, because an upload has not finished "
                    f"replacing {pinned.path!r}: wait for it, or repeat it with `holdfast cp -rf`"
                )

    def _check_numbered(self, names: list[str]) -> None:
        """Raises NotFound if a file of a set `NAME-i-of-n` is missing. An interrupted copy may also
        lack the index, and vLLM does not notice missing tensors of a quantized model."""
        sets = Counter(found.groups() for found in map(_NUMBERED.fullmatch, names) if found)
        for (stem, total), count in sets.items():
            if count < int(total):
                raise NotFound(
                    f"{self._url.directory} has only {count} of the {int(total)} files "
                    f"{stem}-*-of-{total}{SAFETENSORS}: copy the model again"
                )

    def _shards(self, index: str) -> set[str]:
        try:
            weight_map = json.loads(self.files[index].read())["weight_map"]
            return {posixpath.normpath(shard) for shard in weight_map.values()}
        except (ValueError, TypeError, KeyError, AttributeError, RecursionError) as error:
            raise Corrupt(
                f"{self._url.directory}{index} is not an index with a weight_map: {error!r}"
            ) from None


@contextmanager
def _turn_at(root: Path) -> Iterator[None]:
    """Waits while another worker makes a copy, which saves fetching the files again. Copies are
    right without the lock too, so it goes on if the lock is stuck or unsupported."""
    descriptor = os.open(root, os.O_RDONLY)
    try:
        for _ in range(int(_TURN_S / _TURN_POLL_S)):
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                time.sleep(_TURN_POLL_S)
                continue
            except OSError:
                pass
            break
        yield
    finally:
        os.close(descriptor)


def _write_durably(path: Path, content: bytes) -> None:
    """Writes and syncs a file. Later starts trust the folder, so it must survive a crash intact."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)
    sync(path)
