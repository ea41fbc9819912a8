"""`holdfast cp`, `mv` and `sync`: transfer files between this machine, volumes and buckets."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import cache, partial
from typing import Annotated

import typer

from holdfast.buckets import is_bucket_url
from holdfast.errors import InvalidArgument, IsADirectory, NotADirectory, NotFound
from holdfast_cli.commands.volumes.files import cat
from holdfast_cli.connection import connection_of
from holdfast_cli.files import bucket_sync
from holdfast_cli.files import sync as trees
from holdfast_cli.files.aliases import Aliases
from holdfast_cli.files.copying import Destination, copy_source, copy_standard_input, move_source
from holdfast_cli.files.exclusions import Exclusions
from holdfast_cli.files.locations import Location, Locations, check_one_is_url
from holdfast_cli.files.store import Item, Store, is_url
from holdfast_cli.files.transfer import Copy, Failures, Transfer
from holdfast_cli.options import Recursive, repeatable
from holdfast_cli.output.console import counted, human_bytes, inform, say, until_pipe_closes

Sources = Annotated[
    list[str], typer.Argument(help="Local paths or holdfast:// URLs.", metavar="SOURCE")
]
Target = Annotated[
    str, typer.Argument(help="A local path or a holdfast:// URL.", metavar="DESTINATION")
]
_ANY_URL = "holdfast://, s3://, gs:// or az://"
AnySources = Annotated[
    list[str], typer.Argument(help=f"Local paths, or {_ANY_URL} URLs.", metavar="SOURCE")
]
AnyTarget = Annotated[
    str, typer.Argument(help=f"A local path, or a {_ANY_URL} URL.", metavar="DESTINATION")
]
IgnoreChecksum = Annotated[
    bool,
    typer.Option("--ignore-checksum", help="For a bucket whose ETags only look like MD5 digests."),
]
Force = Annotated[bool, typer.Option("--force", "-f", help="Overwrite files that exist.")]
Jobs = Annotated[
    int, typer.Option("--jobs", "-j", help="Transfers that run in parallel.", min=1, max=256)
]
Exclude = Annotated[
    list[str] | None,
    repeatable(
        "--exclude", "Leave out what matches, as rsync does: '*.tmp', '.git/', '/build'", "PATTERN"
    ),
]
_JOBS = 16


def cp(
    context: typer.Context,
    sources: AnySources,
    destination: AnyTarget,
    recursive: Recursive = False,
    force: Force = False,
    jobs: Jobs = _JOBS,
    dereference: Annotated[
        bool,
        typer.Option("--dereference", "-L", help="Copy the files that symbolic links point to."),
    ] = False,
    exclude: Exclude = None,
    ignore_checksum: IgnoreChecksum = False,
) -> None:
    """Copy files to, from or between volumes and buckets.

    A destination that is a directory, or ends with "/", receives the sources under their names. A
    source that ends with "/" stands for its content, and "-" for standard input or output. Modes,
    times, empty directories and symbolic links are kept. With --dereference, a link to a file
    becomes a copy of that file, as a model from the Hugging Face cache needs. A copy from or to a
    bucket skips what an earlier run has copied.

    Examples: [bold]holdfast cp -r images holdfast://datasets/[/],
    [bold]holdfast cp holdfast://datasets@monday/labels.csv .[/]
    """
    exclusions = Exclusions.parse(exclude or ())
    if destination == "-":
        wanted = [it for it in sources if not exclusions.matches(it.rpartition("/")[2])]
        if any(map(is_bucket_url, wanted)):
            _print_files(context, wanted, ignore_checksum)
        else:
            cat(context, wanted)
        return
    for text in sources:
        check_one_is_url(text, destination)
    failures = Failures()
    with _locations(context, [*sources, destination], ignore_checksum) as locations:
        target = Destination(locations.parse(destination), len(sources), exclusions)
        with Transfer(failures, jobs, overwrite=force) as transfer:
            for text in sources:
                with failures.catching("standard input" if text == "-" else text):
                    if text == "-":
                        copy_standard_input(transfer, target)
                    else:
                        source = locations.parse(text)
                        source.check_may_go_to(target.location)
                        copy_source(
                            transfer, source, target, recursive=recursive, follow=dereference
                        )
    failures.exit_if_any()


def mv(
    context: typer.Context,
    sources: Sources,
    destination: Target,
    force: Force = False,
    jobs: Jobs = _JOBS,
    _recursive: Annotated[bool, typer.Option("--recursive", "-r", hidden=True)] = False,
) -> None:
    """Move files and directories to, from, between or within volumes.

    Within a volume, a move is one atomic rename. Otherwise each file is deleted once its copy is
    durable.

    Example: [bold]holdfast mv holdfast://datasets/incoming holdfast://datasets/train[/]
    """
    if "-" in (*sources, destination):
        raise InvalidArgument("standard input and output cannot be moved: use `holdfast cp`")
    if any(map(is_bucket_url, (*sources, destination))):
        raise InvalidArgument("`mv` takes only local paths and holdfast:// URLs: use `holdfast cp`")
    for text in sources:
        check_one_is_url(text, destination)
    failures = Failures()
    with connection_of(context).cluster() as cluster:
        end = Location.parse(lambda: cluster, destination, durable=True)
        target = Destination(end, len(sources), Exclusions())
        with Transfer(failures, jobs, overwrite=force, move=True) as transfer:
            for text in sources:
                with failures.catching(text):
                    move_source(transfer, Location.parse(lambda: cluster, text), target)
    failures.exit_if_any()


def sync(
    context: typer.Context,
    source: Annotated[str, typer.Argument(help=f"A local directory, or a {_ANY_URL} URL.")],
    destination: AnyTarget,
    delete: Annotated[
        bool, typer.Option("--delete", help="First delete what the source does not have.")
    ] = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", "-n", help="List the changes, and make none.")
    ] = False,
    jobs: Jobs = _JOBS,
    exclude: Exclude = None,
    ignore_checksum: IgnoreChecksum = False,
) -> None:
    """Make a directory's content match another's.

    Files that are missing, or differ in size or modification time, are copied and overwritten. A
    file that differs only in its mode gets the source's. What is excluded is neither copied nor
    deleted.

    Examples: [bold]holdfast sync checkpoints holdfast://models/run-7 --delete[/],
    [bold]holdfast sync s3://images holdfast://datasets/images[/]
    """
    check_one_is_url(source, destination)
    failures, exclusions = Failures(), Exclusions.parse(exclude or ())
    with _locations(context, [source, destination], ignore_checksum) as locations:
        start = locations.parse(source).followed()
        end = locations.parse(destination).as_destination()
        start.check_may_go_to(end)
        top = _check_sync(start, end)
        if delete and start.bucket is not None and start.bucket.first(start.prefix) is None:
            raise NotFound(f"{start} has no objects, so --delete would delete everything")
        origin, target, is_new = start.as_root(), end.as_root(), end.existing() is None

        def listings() -> tuple[Iterator[Item], Iterator[Item]]:
            old = iter(()) if is_new else target.walk(failures.add, exclusions.matches)
            return exclusions.walk(origin, failures.add), old

        unwanted = trees.extraneous(*listings(), exclusions.matches) if delete else []
        if failures.count:
            inform("deleting nothing, because not everything could be listed")
            unwanted = []
        changes = (
            bucket_sync.changed(origin, target, *listings())
            if bucket_sync.has_bucket(origin, target)
            else trees.changed(*listings(), target.mode_bits)
        )
        if dry_run:
            for item in unwanted:
                say(f"delete {target.name(item.path)}")
            for action, item in changes:
                say(f"{action} {target.name(item.path)}")
            failures.exit_if_any()
            return
        with Transfer(failures, jobs, overwrite=True) as transfer:
            for item in unwanted:
                transfer.submit(partial(_delete, target, item, failures))
            transfer.drain()
            deleted = len(unwanted) and len(unwanted) - failures.count
            if is_new:
                transfer.add(Copy(origin, replace(top, path=""), target, ""))
            for action, item in changes:
                add = transfer.add if action == "copy" else transfer.add_mode
                add(Copy(origin, item, target, item.path))
    say(_summary(transfer, deleted if delete else None))
    failures.exit_if_any()


@contextmanager
def _locations(
    context: typer.Context, arguments: list[str], ignore_checksum: bool
) -> Iterator[Locations]:
    """Yields a parser for `arguments`. Connects to the cluster only if they name a volume."""
    with ExitStack() as stack:
        cluster = cache(lambda: stack.enter_context(connection_of(context).cluster()))
        if any(is_url(text) and not is_bucket_url(text) for text in arguments):
            # Connect now, so that a connection error is reported once, and not for each source.
            cluster()
        yield Locations(cluster, checksums=not ignore_checksum)


def _print_files(context: typer.Context, sources: list[str], ignore_checksum: bool) -> None:
    with _locations(context, sources, ignore_checksum) as locations, until_pipe_closes():
        for text in sources:
            source = locations.parse(text).followed()
            if (item := source.stat(follow=True)).kind == "directory":
                raise IsADirectory(f"{source} is a directory")
            sys.stdout.buffer.writelines(source.parent().read(item))


def _summary(transfer: Transfer, deleted: int | None) -> str:
    text = f"copied {counted(transfer.files, 'file')} ({human_bytes(transfer.copied_bytes)})"
    if deleted is not None:
        text += f", deleted {counted(deleted, 'path')}"
    if transfer.changed_modes:
        text += f", changed {counted(transfer.changed_modes, 'mode')}"
    return text


def _check_sync(source: Location, destination: Location) -> Item:
    """Checks that neither side is a file or contains the other. Returns the source's `Item`."""
    if Aliases().overlap(source, destination):
        raise InvalidArgument(f"{source} and {destination} overlap: neither may contain the other")
    top, found = source.stat(follow=True), destination.existing()
    for location, item in ((source, top), (destination, found)):
        if item is not None and item.kind != "directory":
            raise NotADirectory(f"{location} is not a directory: use `holdfast cp` for one file")
    return top


def _delete(store: Store, item: Item, failures: Failures) -> None:
    with failures.catching(store.name(item.path)):
        store.remove(item, recursive=True)
