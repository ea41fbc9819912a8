"""`holdfast ls`, `cat`, `du`, `rm` and `undelete`: inspect, delete and restore files."""

from __future__ import annotations

import contextlib
import stat
import sys
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import asdict, replace
from typing import IO, Annotated

import typer

from holdfast import Entry, Volume
from holdfast.errors import IsADirectory, NotEmpty, NotFound, PermissionDenied
from holdfast_cli.commands.volumes.volume import list_volumes
from holdfast_cli.connection import connection_of
from holdfast_cli.files.links import followed, in_real_directory, path_to_remove
from holdfast_cli.files.name_guard import NameGuard
from holdfast_cli.files.store import CHUNK_BYTES, SCHEME, parse_url, url_of
from holdfast_cli.files.transfer import Failures
from holdfast_cli.options import AsJson, Recursive, Yes, confirm_unless
from holdfast_cli.output.console import (
    human_bytes,
    human_time,
    out,
    print_json_array,
    print_listing,
    print_row,
    say,
    until_pipe_closes,
)
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.settings.option_parsers import size_option, time_option
from holdfast_kvstore.text import printable

Urls = Annotated[list[str], typer.Argument(help="holdfast:// URLs.", metavar="URL")]
_TYPE_BITS = {"file": stat.S_IFREG, "directory": stat.S_IFDIR, "symlink": stat.S_IFLNK}
_LONG_WIDTHS = (-10, 10, -19)


def ls(
    context: typer.Context,
    url: Annotated[str, typer.Argument(help="A directory or a file.", show_default=False)] = SCHEME,
    long: Annotated[
        bool, typer.Option("--long", "-l", help="Show the mode, size and time (UTC) too.")
    ] = False,
    recursive: Recursive = False,
    as_json: AsJson = False,
) -> None:
    """List a directory of a volume, or without a URL, the volumes.

    Example: [bold]holdfast ls -l holdfast://datasets/images[/]
    """
    if url == SCHEME and (long or as_json):
        list_volumes(context, as_json=as_json)
        return
    wanted = None if url == SCHEME else parse_url(url)
    with connection_of(context).cluster() as cluster, until_pipe_closes():
        if wanted is None:
            for name in cluster.volumes():
                print(url_of(name, ""))
            return
        volume = cluster.volume(wanted.volume)
        top = _named_entry(volume, wanted.path, follow=not (long or as_json))
        base, entries = _listing(volume, wanted.path, top, recursive)
        if as_json:
            print_json_array(map(asdict, entries))
        elif long:
            _print_long(entries, base)
        else:
            for entry in entries:
                print(printable(entry.path[len(base) :]))


def _named_entry(volume: Volume, path: str, *, follow: bool) -> Entry:
    """Returns the entry at `path`. With `follow`, returns a link's target if it is accessible."""
    entry = volume.stat(in_real_directory(volume, path))
    if follow and entry.kind == "symlink":
        with contextlib.suppress(NotFound, PermissionDenied):
            return volume.stat(followed(volume, path))
    return entry


def _listing(volume: Volume, path: str, top: Entry, recursive: bool) -> tuple[str, Iterator[Entry]]:
    """Returns the directory and the entries that `ls` shows. For a file, the only entry is the file
    itself.

    `top` is the entry that `path` resolves to. The returned paths start with `path` as the user
    wrote it, even if it leads through symbolic links.
    """
    if not top.is_dir:
        return path[: path.rfind("/") + 1], iter([replace(top, path=path)])
    base = path if path[-1:] in ("", "/") else f"{path}/"
    entries = (it for it in volume.list(top.path, recursive=recursive) if it.path != top.path)
    if base != top.path:
        entries = (replace(it, path=base + it.path[len(top.path) :]) for it in entries)
    return base, entries


def _print_long(entries: Iterable[Entry], base: str) -> None:
    print_row(("mode", "size", "modified", "name"), _LONG_WIDTHS)
    is_terminal = out.is_terminal
    for entry in entries:
        cells = (
            stat.filemode(_TYPE_BITS[entry.kind] | entry.mode),
            human_bytes(entry.size) if is_terminal else entry.size,
            human_time(entry.mtime_ns // 1_000_000),
            entry.path[len(base) :] + (f" -> {entry.target}" if entry.target else ""),
        )
        print_row(cells, _LONG_WIDTHS)


def cat(
    context: typer.Context,
    urls: Urls,
    offset: Annotated[
        int,
        size_option("First byte to print, such as 4KiB; a plain number is bytes.", most=2**63 - 1),
    ] = 0,
    length: Annotated[int | None, size_option("Most bytes to print of each file.")] = None,
) -> None:
    """Write files of volumes to standard output.

    Example: [bold]holdfast cat holdfast://datasets/labels.csv --length 1KiB[/]
    """
    parsed, failures = [parse_url(text) for text in urls], Failures()
    with connection_of(context).cluster() as cluster, until_pipe_closes():
        for text, (name, path) in zip(urls, parsed, strict=True):
            with failures.catching(text), _opened(cluster.volume(name), path) as file:
                file.seek(offset)
                left = sys.maxsize if length is None else length
                while chunk := file.read(min(left, CHUNK_BYTES)):
                    sys.stdout.buffer.write(chunk)
                    left -= len(chunk)
    failures.exit_if_any()


def _opened(volume: Volume, path: str) -> IO[bytes]:
    return volume.open(followed(volume, path))


def du(
    context: typer.Context,
    urls: Annotated[
        list[str] | None,
        typer.Argument(help="holdfast:// URLs; by default every volume.", metavar="[URL]..."),
    ] = None,
    depth: Annotated[
        int, typer.Option("--depth", "-d", help="Also show this many levels below.", min=0)
    ] = 0,
    as_json: AsJson = False,
) -> None:
    """Add up the sizes of the files in directories of volumes.

    Sizes do not include redundancy. A file with several hard links counts once.

    Example: [bold]holdfast du holdfast://datasets --depth 1[/]
    """
    parsed, failures = [tuple(parse_url(text)) for text in urls or ()], Failures()
    rows: list[tuple[str, int, int]] = []
    with connection_of(context).cluster() as cluster:
        for name, path in parsed or [(name, "") for name in cluster.volumes()]:
            with failures.catching(url_of(name, path)):
                rows += _usage(cluster.volume(name), path, depth)
    cells = ((human_bytes(nbytes), files, url) for url, nbytes, files in rows)
    values = ({"url": url, "bytes": nbytes, "files": files} for url, nbytes, files in rows)
    print_listing(("size", "files", "url"), cells, values, as_json)
    failures.exit_if_any()


def _usage(volume: Volume, path: str, depth: int) -> list[tuple[str, int, int]]:
    found = _named_entry(volume, path, follow=True)
    base, entries = _listing(volume, path, found, recursive=True)
    top = base if found.is_dir else path
    sizes, counts, linked = Counter({top: found.size * found.is_dir}), Counter[str](), set[int]()
    for entry in entries:
        nbytes = 0 if entry.inode in linked else entry.size
        if entry.links > 1:
            linked.add(entry.inode)
        directory = top
        for name in ("", *(f"{n}/" for n in entry.path[len(top) :].split("/")[:-1][:depth])):
            directory += name
            sizes[directory] += nbytes
            counts[directory] += not entry.is_dir
    return [(url_of(volume.name, each), sizes[each], counts[each]) for each in sorted(sizes)]


def rm(
    context: typer.Context,
    urls: Urls,
    recursive: Recursive = False,
    force: Annotated[
        bool, typer.Option("--force", "-f", help="Ignore paths that do not exist.")
    ] = False,
    yes: Yes = False,
) -> None:
    """Delete files and directories of volumes.

    A directory disappears atomically. Emptying a whole volume asks for confirmation. With
    versioning, `holdfast undelete` brings the files back.

    Example: [bold]holdfast rm -r holdfast://datasets/tmp[/]
    """
    parsed, failures = [parse_url(text) for text in urls], Failures()
    for name, path in parsed:
        if not path and recursive:
            confirm_unless(yes, f"Delete all files of volume {name}?")
    with connection_of(context).cluster() as cluster:
        for text, (name, path) in zip(urls, parsed, strict=True):
            with failures.catching(text):
                _remove(cluster.volume(name), path, recursive, force)
    failures.exit_if_any()


def undelete(
    context: typer.Context,
    url: Annotated[str, typer.Argument(help="A holdfast:// URL.", metavar="URL")],
    since: Annotated[
        float | None,
        time_option(
            "Undo all deletes of this last stretch of time, such as 10m.",
            0.001,
            show_default="only the last delete",
        ),
    ] = None,
) -> None:
    """Bring back a file or directory that was deleted while versioning was on.

    Files and directories that exist are never replaced or hidden.

    Example: [bold]holdfast undelete holdfast://datasets/tmp[/]
    """
    name, path = parse_url(url)
    start = None if since is None else max(0.0, time.time() - since)
    failures = Failures()
    with connection_of(context).cluster() as cluster, contextlib.ExitStack() as batch:
        volume = cluster.volume(name)
        guard = NameGuard(volume)

        def select(paths: Sequence[str]) -> list[bool]:
            batch.close()  # Release the paths of the previous batch, which has been restored.
            errors = batch.enter_context(guard.writing_all(paths))
            for each, error in zip(paths, errors, strict=True):
                if error is not None:
                    failures.add(url_of(name, each), error)
            return [error is None for error in errors]

        real = in_real_directory(volume, path, to_write=True)
        count = volume.undelete(real, since=start, select=select)
    say(f"restored {count} {'path' if count == 1 else 'paths'}")
    failures.exit_if_any()


def _remove(volume: Volume, path: str, recursive: bool, missing_ok: bool) -> None:
    if not path:
        if not recursive:
            raise IsADirectory("it is a volume: empty it with -r, or use `holdfast volume delete`")
        volume.batch.delete([entry.path for entry in volume.list()], recursive=True)
        return
    try:
        volume.delete(path_to_remove(volume, path), recursive=recursive)
    except NotFound as error:
        if not missing_ok or error.reason is Reason.VOLUME_GONE:
            raise
    except NotEmpty:
        raise IsADirectory("it is a directory: pass --recursive to delete it") from None
