"""The fsspec file system, whose paths are `volume[@snapshot]/path`."""

from __future__ import annotations

import contextlib
import errno
import os
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from datetime import UTC, datetime
from functools import partial
from glob import has_magic
from pathlib import Path
from typing import IO, Any, TypeVar

from fsspec import AbstractFileSystem
from fsspec.callbacks import DEFAULT_CALLBACK

from holdfast import Timeouts, Tls, Transport, Volume, connect
from holdfast.errors import HoldfastError, IsADirectory, NotFound
from holdfast.fsspec._connection import Connection, os_error, os_errors
from holdfast.fsspec._file import HoldfastFile, open_for_saving
from holdfast.fsspec._listing import (
    Info,
    directory_info,
    following,
    list_directory,
    list_tree,
    path_info,
)
from holdfast_kvstore.reasons import Reason

_Result = TypeVar("_Result")
_CHUNK_BYTES = 8 << 20
_MAGIC = re.compile(r"[*?[]")


class HoldfastFileSystem(AbstractFileSystem):
    """A tenant's volumes. It can be pickled, and connects again after a fork.

        fs = fsspec.filesystem("holdfast", address="meta-1:7300", key="file:reader.key")
        fs.ls("datasets/images")

    Args:
        address, tenant, key, role, token_file, transport, timeouts: As for `holdfast.connect`.
        ca_file: The PEM certificate of the CA that signed the metadata nodes' certificates.
        options: Those of `fsspec.AbstractFileSystem`.
    """

    protocol = "holdfast"
    blocksize = _CHUNK_BYTES

    def __init__(
        self,
        address: str | Sequence[str] | None = None,
        *,
        tenant: str | None = None,
        key: str | None = None,
        role: str | None = None,
        token_file: str | Path | None = None,
        ca_file: str | Path | None = None,
        transport: Transport = "auto",
        timeouts: Timeouts | None = None,
        **options: Any,
    ) -> None:
        super().__init__(**options)
        self._connect = partial(
            connect,
            address,
            tenant=tenant,
            key=key,
            role=role,
            token_file=token_file,
            tls=Tls(Path(ca_file)) if ca_file else None,
            transport=transport,
            timeouts=timeouts,
        )
        # `connect` sends nothing yet, but it reports invalid options.
        self._connections = {os.getpid(): Connection(self._connect())}

    @property
    def _connection(self) -> Connection:
        process = os.getpid()
        if process not in self._connections:
            self._connections.setdefault(process, Connection(self._connect()))
        return self._connections[process]

    @classmethod
    def _strip_protocol(cls, path: Any) -> Any:
        if isinstance(path, list):
            return [cls._strip_protocol(each) for each in path]
        return os.fspath(path).removeprefix("holdfast://").strip("/")

    def _call(self, path: str, action: Callable[[Volume, str], _Result]) -> _Result:
        return self._connection.call(self._strip_protocol(path), action)

    def _read(self, path: str, read: Callable[[Volume, str], _Result]) -> _Result:
        return self._call(
            path, lambda volume, inner: following(volume, inner, partial(read, volume))
        )

    def _resolved(self, paths: Iterable[str], to_write: bool = True) -> dict[str, str]:
        """Returns where the symbolic links in each path lead. Raises OSError."""
        paths = set(paths)
        found = {path: path for path in paths}
        for path, inner in self._call_batch(
            [path for path in paths if path.partition("/")[2]],
            lambda volume, inners: volume.batch.resolve(inners, to_write=to_write),
        ).items():
            _raise_first([inner])
            found[path] = f"{path.partition('/')[0]}/{inner}"
        return found

    def _to_change(self, paths: Sequence[str]) -> list[str]:
        """Resolves the links in each path's directory, but not in its last component."""
        parts = [self._strip_protocol(path).rpartition("/") for path in paths]
        directories = self._resolved(directory + slash for directory, slash, _ in parts)
        return [directories[directory + slash] + name for directory, slash, name in parts]

    def _expand_to_delete(self, path: Any, **options: Any) -> dict[str, bool]:
        """Expands patterns, and maps each path to whether it was named literally.

        It resolves only the links in the literal part of a path. A file that a pattern reaches
        through another link keeps the unresolved path, so the delete cannot remove it.
        """
        given = self._strip_protocol(path if isinstance(path, list) else [path])
        heads = self._resolved(_MAGIC.split(it)[0].rpartition("/")[0] + "/" for it in given)
        moved = sorted((it for it in heads if heads[it] != it), reverse=True)
        found, literal = {}, set(given)
        for name in self.expand_path(path, **options):
            head = next(filter(name.startswith, moved), "")
            found[heads.get(head, "") + name[len(head) :]] = name in literal
        return found

    def _call_batch(
        self, paths: Iterable[str], action: Callable[[Volume, list[str]], list[Any]]
    ) -> dict[str, Any]:
        """Makes one call for each volume. Returns each path's result or OSError."""
        by_volume = defaultdict(list)
        for path in paths:
            name, _, inner = path.partition("/")
            by_volume[name].append(inner)

        def call(inners: list[str], volume: Volume, _: str) -> list[Any]:
            outcomes = action(volume, inners)
            if isinstance(outcomes[0], NotFound) and outcomes[0].reason is Reason.VOLUME_GONE:
                raise outcomes[0]
            return outcomes

        results = {}
        for name, inners in by_volume.items():
            try:
                outcomes = self._call(name, partial(call, inners))
            except OSError as error:
                outcomes = [error] * len(inners)
            for inner, outcome in zip(inners, outcomes, strict=True):
                path = f"{name}/{inner}" if inner else name
                is_error = isinstance(outcome, HoldfastError)
                results[path] = os_error(outcome, path) if is_error else outcome
        return results

    # ------------------------------------------------------------------------ listing

    def info(self, path: str, **kwargs: Any) -> Info:
        if not self._strip_protocol(path):
            return directory_info("")
        return self._call(path, path_info)

    def _type(self, path: str) -> str | None:
        """Returns a path's type or None. Unlike fsspec's version, it raises in an outage."""
        try:
            return str(self.info(path)["type"])
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.EINVAL):
                raise
            return None

    def exists(self, path: str, **kwargs: Any) -> bool:
        return self._type(path) is not None

    def isfile(self, path: str) -> bool:
        return self._type(path) == "file"

    def isdir(self, path: str) -> bool:
        with contextlib.suppress(PermissionError):  # A key may be able to write but not to stat.
            return self._type(path) == "directory"
        return False

    def modified(self, path: str) -> datetime:
        return datetime.fromtimestamp(self.info(path).get("mtime", 0), UTC)

    def ls(self, path: str, detail: bool = True, **kwargs: Any) -> list[Any]:
        if self._strip_protocol(path):
            infos = self._call(path, list_directory)
        else:
            with os_errors(""):
                infos = [directory_info(name) for name in self._connection.cluster.volumes()]
        return infos if detail else [info["name"] for info in infos]

    def find(
        self,
        path: str,
        maxdepth: int | None = None,
        withdirs: bool = False,
        detail: bool = False,
        **kwargs: Any,
    ) -> Any:
        if maxdepth is not None or not self._strip_protocol(path):
            return super().find(path, maxdepth, withdirs, detail, **kwargs)
        try:
            infos = self._call(path, lambda volume, inner: list(list_tree(volume, inner, withdirs)))
        except FileNotFoundError:
            infos = []
        found = {info["name"]: info for info in sorted(infos, key=lambda info: info["name"])}
        return found if detail else list(found)

    # ------------------------------------------------------------------------ content

    def open(
        self,
        path: str,
        mode: str = "rb",
        block_size: int | None = None,
        cache_options: Any = None,
        compression: str | None = None,
        **kwargs: Any,
    ) -> Any:
        """Opens a file. One that is written is not stored if its `with` block raises."""
        kwargs |= {"block_size": block_size, "cache_options": cache_options}
        if mode.startswith(("w", "x")):
            return open_for_saving(self, path, mode, compression, **kwargs)
        return super().open(path, mode, compression=compression, **kwargs)

    def _open(self, path: str, mode: str = "rb", **options: Any) -> IO[bytes]:
        def open_file(volume: Volume, inner: str) -> IO[bytes]:
            return volume.open(inner, mode)

        if mode == "rb":
            opener = partial(self._read, path, open_file)
        elif "w" in mode or "x" in mode:
            opener = partial(self._call, self._to_change([path])[0], open_file)
        else:
            opener = partial(self._call, self._resolved([path])[path], open_file)
        return opener() if "+" in mode else HoldfastFile(self, path, mode, opener, **options)

    def cat_file(
        self, path: str, start: int | None = None, end: int | None = None, **kwargs: Any
    ) -> bytes:
        first = start or 0
        if first < 0 or (end or 0) < 0:
            with self.open(path) as file:
                first, last, _ = slice(start, end).indices(file.size)
                file.seek(first)
                return bytes(file.read(max(0, last - first)))
        length = None if end is None else max(0, end - first)
        return self._read(path, lambda volume, inner: volume.get(inner, first, length))

    def cat(
        self, path: Any, recursive: bool = False, on_error: str = "raise", **kwargs: Any
    ) -> Any:
        if kwargs:  # The arguments select a range of each file.
            return super().cat(path, recursive, on_error, **kwargs)
        paths = self.expand_path(path, recursive=recursive)
        if not isinstance(path, list) and paths == [self._strip_protocol(path)]:
            return self.cat_file(paths[0])
        found = self._call_batch(paths, _get_all)
        if recursive:
            found = {p: v for p, v in found.items() if not isinstance(v, IsADirectoryError)}
        if on_error == "raise":
            _raise_first(found.values())
        return {p: v for p, v in found.items() if on_error == "return" or isinstance(v, bytes)}

    def pipe_file(self, path: str, value: Any, mode: str = "overwrite", **kwargs: Any) -> None:
        if self._intrans:
            super().pipe_file(path, value, mode, **kwargs)
        else:
            (path,) = self._to_change([path])
            self._call(path, lambda volume, at: volume.put(at, value, if_absent=mode == "create"))

    def pipe(self, path: Any, value: Any = None, **kwargs: Any) -> None:
        if not isinstance(path, dict) or kwargs or self._intrans:
            super().pipe(path, value, **kwargs)
            return
        values = dict(zip(self._to_change(list(path)), path.values(), strict=True))

        def put(volume: Volume, inners: list[str]) -> list[Any]:
            files = [(at, values[f"{volume.name}/{at}".removesuffix("/")]) for at in inners]
            return volume.batch.put(files, return_exceptions=True)

        _raise_first(self._call_batch(values, put).values())

    def get_file(self, rpath: str, lpath: Any, *args: Any, **kwargs: Any) -> None:
        """Downloads a file. It calls `info` first to reject a path with "..", which could make
        fsspec write outside the target folder."""
        self.info(rpath)
        super().get_file(rpath, lpath, *args, **kwargs)

    def put_file(
        self,
        lpath: str,
        rpath: str,
        callback: Any = DEFAULT_CALLBACK,
        mode: str = "overwrite",
        **kwargs: Any,
    ) -> None:
        if Path(lpath).is_dir():
            self.makedirs(rpath, exist_ok=True)
            return
        callback.set_size(Path(lpath).stat().st_size)
        with (
            Path(lpath).open("rb") as source,
            self.open(rpath, "xb" if mode == "create" else "wb") as file,
        ):
            while chunk := source.read(_CHUNK_BYTES):
                callback.relative_update(file.write(chunk))

    # ------------------------------------------------------------------------ names

    def mkdir(self, path: str, create_parents: bool = True, **kwargs: Any) -> None:
        """Creates a directory, or at the top a volume, whose settings are then `kwargs`."""
        path = self._strip_protocol(path)
        if "/" not in path:
            with os_errors(path):
                self._connection.cluster.volume(path, create=True, exist_ok=False, **kwargs)
            return
        if not create_parents:
            self.info(self._parent(path))
        self.makedirs(path)

    def makedirs(self, path: str, exist_ok: bool = False) -> None:
        """Creates directories, but not a volume, so that a mistyped URL does not create one."""
        path = self._strip_protocol(path)
        if exist_ok:
            path = self._resolved([f"{path}/"])[f"{path}/"]
        else:
            (path,) = self._to_change([path])
        self._call(path, lambda volume, inner: volume.mkdir(inner, exist_ok=exist_ok))

    def rmdir(self, path: str) -> None:
        """Deletes an empty directory, or an empty volume without snapshots."""
        path = self._strip_protocol(path)
        if "/" in path:
            if self.isfile(path):
                raise NotADirectoryError(errno.ENOTDIR, "it is a file", path)
            (path,) = self._to_change([path])
            self._call(path, lambda volume, inner: volume.delete(f"{inner}/"))
        elif "@" in path:
            raise PermissionError(errno.EPERM, "a snapshot is read-only", path)
        else:
            with os_errors(path):
                self._connection.cluster.delete_volume(path)

    def cp_file(self, path1: str, path2: str, **kwargs: Any) -> None:
        """Copies a file without moving its data. A link that cannot be followed stays a link."""
        path1, path2 = self._strip_protocol([path1, path2])
        (destination,), origin = self._to_change([path2]), self._leads_to(path1)
        if origin is None or (origin != path1 and not self.exists(origin)):
            directory, slash, base = path1.rpartition("/")
            origin = (self._leads_to(directory + slash) or directory + slash) + base
        if origin == destination and path1 != path2:
            raise OSError(errno.EINVAL, "the source and the destination are the same file", path2)
        name, _, target = destination.partition("/")

        def copy(source: Volume, inner: str) -> None:
            try:
                self._connection.volume(name).copy(inner, target, source_volume=source)
            except IsADirectory:
                self.makedirs(path2, exist_ok=True)

        self._call(origin, copy)

    def mv(
        self,
        path1: Any,
        path2: Any,
        recursive: bool = False,
        maxdepth: int | None = None,
        **kwargs: Any,
    ) -> None:
        """Moves files. One file or tree within a volume is renamed atomically."""
        if isinstance(path1, str) and isinstance(path2, str) and not has_magic(path1):
            source, target = self._strip_protocol(path1), self._strip_protocol(path2)
            is_content = path1.endswith("/") and self.exists(target)
            keeps_name = not path1.endswith("/") and source != target
            if keeps_name and (path2.endswith("/") or self.isdir(target)):
                target = f"{target}/{source.rpartition('/')[2]}"
            source, target = self._to_change([source, target])
            if source == target:
                return
            if self._leads_to(source) == target:
                raise OSError(errno.EINVAL, "the source is a link to the destination", path2)
            name, _, inner = target.partition("/")
            if source.startswith(f"{name}/") and maxdepth is None and not is_content:
                self._call(source, lambda volume, old: volume.rename(old, inner))
                return
        self._copy_and_delete(path1, path2, recursive, maxdepth)

    def _leads_to(self, path: str) -> str | None:
        """Returns where the links in a path lead, or None if they cannot be followed."""
        with contextlib.suppress(FileNotFoundError, PermissionError):
            return self._resolved([path], to_write=False)[path]
        return None

    def _copy_and_delete(
        self, path1: Any, path2: Any, recursive: bool, maxdepth: int | None
    ) -> None:
        sources = list(self._expand_to_delete(path1, recursive=recursive, maxdepth=maxdepth))
        files = [path for path in sources if not self.isdir(path)]
        if not recursive and len(files) < len(sources):
            raise IsADirectoryError(errno.EISDIR, "pass recursive=True to move a directory", path1)
        targets = self._strip_protocol(path2 if isinstance(path2, list) else [path2])
        targets = [*self._to_change(targets), *map(self._leads_to, targets)]
        if {*sources, *map(self._parent, sources)}.intersection(targets):
            raise OSError(errno.EINVAL, "the source and the destination overlap", str(path2))
        self.copy(path1, path2, recursive=recursive, maxdepth=maxdepth, on_error="raise")
        self._delete(sources)

    def rm_file(self, path: str) -> None:
        self._call(self._to_change([path])[0], lambda volume, inner: volume.delete(inner))

    def rm(self, path: Any, recursive: bool = False, maxdepth: int | None = None) -> None:
        """Deletes files and trees, each atomically. A volume is emptied, but not deleted."""
        if maxdepth is not None:
            self._delete(list(self._expand_to_delete(path, recursive=recursive, maxdepth=maxdepth)))
            return
        if path == []:
            return

        def delete(volume: Volume, inners: list[str]) -> list[Any]:
            if recursive and "" in inners:
                volume.batch.delete([entry.path for entry in volume.list()], recursive=True)
                return [None] * len(inners)
            return volume.batch.delete(inners, recursive=recursive, return_exceptions=True)

        is_literal = self._expand_to_delete(path)
        paths = list(is_literal)[::-1]
        parents = set(map(self._parent, paths))
        outcomes = self._call_batch(paths, delete)
        # An implicit directory disappears with its last entry, so ENOENT is no error there.
        _raise_first(
            outcome
            for name, outcome in outcomes.items()
            if not (
                isinstance(outcome, FileNotFoundError) and (name in parents or not is_literal[name])
            )
        )

    def _delete(self, paths: Sequence[str]) -> None:
        """Deletes files, and the directories among `paths` that are empty afterwards."""
        outcomes = self._call_batch(
            [path for path in reversed(paths) if "/" in path],
            lambda volume, inners: volume.batch.delete(inners, return_exceptions=True),
        )
        harmless = (errno.ENOENT, errno.ENOTEMPTY)
        _raise_first(each for each in outcomes.values() if each and each.errno not in harmless)


def _get_all(volume: Volume, paths: list[str]) -> list[Any]:
    """Returns the bytes or the error of each file, even if its path has links to directories."""
    found = dict(zip(paths, volume.batch.get(paths, return_exceptions=True), strict=True))
    missing = [path for path in paths if isinstance(found[path], NotFound)]
    resolved = dict(
        zip(missing, volume.batch.resolve(missing, return_exceptions=True), strict=True)
    )
    found |= {path: it for path, it in resolved.items() if not isinstance(it, str)}
    moved = {path: it for path, it in resolved.items() if isinstance(it, str) and it != path}
    found |= zip(moved, volume.batch.get(moved.values(), return_exceptions=True), strict=True)
    return [found[path] for path in paths]


def _raise_first(outcomes: Iterable[Any]) -> None:
    for outcome in outcomes:
        if isinstance(outcome, OSError):
            raise outcome
