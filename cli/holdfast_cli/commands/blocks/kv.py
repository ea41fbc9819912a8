"""`holdfast kv`: manages retained sessions, and stores files as blocks to try out a cluster."""

from __future__ import annotations

import io
import os
import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from typing import Annotated, BinaryIO

import typer

from holdfast import BlockStat, Cluster, Retention, Space
from holdfast.errors import FailedPrecondition, NotFound
from holdfast_cli.commands.blocks.stored_file import StoredFile
from holdfast_cli.connection import connection_of
from holdfast_cli.options import AsJson, Overwrite
from holdfast_cli.output.console import (
    counted,
    human_bytes,
    inform,
    print_json,
    print_listing,
    progress_bars,
)
from holdfast_cli.output_file import output_file
from holdfast_kvstore.settings.config_file import expand_home
from holdfast_kvstore.settings.option_parsers import size_option

app = typer.Typer(help="List and release retained sessions; put and get files as blocks.")
SpaceName = Annotated[str, typer.Argument(help="The space's name.")]
Name = Annotated[str, typer.Argument(help="Name of the stored file.")]
OneSpace = Annotated[str | None, typer.Option("--space", help="Only this space, instead of all.")]
LISTED_MAX = 4096


@app.command("put")
def put(
    context: typer.Context,
    space: SpaceName,
    name: Name,
    file: Annotated[str, typer.Argument(help="File to store; - for standard input.")] = "-",
    block_bytes: Annotated[
        int | None,
        size_option(
            "Create the space with this block size, such as 64KiB, if it is missing.",
            least=1,
            names=["--block-size"],
        ),
    ] = None,
) -> None:
    """Store a file as blocks; a name that holds another file is refused.

    Example: [bold]holdfast kv put scratch notes notes.txt --block-size 64KiB[/]
    """
    with _seekable(file) as content, connection_of(context).cluster() as cluster:
        stored_file = StoredFile(_opened(cluster, space, block_bytes), name)
        blocks = stored_file.blocks_of(content.seek(0, os.SEEK_END))
        with progress_bars() as progress:
            task = progress.add_task("storing", total=blocks)
            for done in stored_file.put(content):
                progress.update(task, completed=done.blocks)
    if (kept := done.stored + done.present) < blocks:
        raise FailedPrecondition(
            f"only {kept} of {blocks} blocks were stored: check `holdfast status` for nodes that "
            "are down or full"
        )
    inform(
        f"{human_bytes(done.nbytes)} in {blocks} blocks: {done.stored} stored, "
        f"{done.present} already present"
    )


@app.command("get")
def get(
    context: typer.Context,
    space: SpaceName,
    name: Name,
    output: Annotated[
        str, typer.Option("--output", "-o", help="File to write; - for standard output.")
    ] = "-",
    force: Overwrite = False,
) -> None:
    """Read a stored file and verify its checksum.

    Example: [bold]holdfast kv get scratch notes -o copy.txt[/]
    """
    with connection_of(context).cluster() as cluster:
        stored_file = StoredFile(cluster.space(space), name)
        if output == "-":
            _fetch(stored_file, sys.stdout.buffer)
            sys.stdout.buffer.flush()
            return
        with output_file(expand_home(output), overwrite=force) as file:
            _fetch(stored_file, file)


@app.command("match")
def match(
    context: typer.Context,
    space: SpaceName,
    name: Name,
    blocks: Annotated[int, typer.Option(help="Blocks to look for.", min=1, max=65_536)] = 1024,
    as_json: AsJson = False,
) -> None:
    """Print the length of a file's longest stored prefix, in blocks.

    Example: [bold]holdfast kv match scratch notes[/]
    """
    with connection_of(context).cluster() as cluster:
        opened = cluster.space(space)
        count = opened.exists(StoredFile(opened, name).keys(0, blocks)).prefix
    print_json({"blocks": count} if as_json else count)


@app.command("stat")
def stat(context: typer.Context, space: SpaceName, name: Name, as_json: AsJson = False) -> None:
    """Show which data nodes hold a file's blocks.

    Example: [bold]holdfast kv stat scratch notes[/]
    """
    with connection_of(context).cluster() as cluster:
        opened = cluster.space(space)
        found = opened.stat(StoredFile(opened, name).keys(0, LISTED_MAX)).blocks
    blocks = {index: block for index, block in enumerate(found) if block is not None}
    if not blocks:
        raise NotFound(f"nothing is stored under {name!r} in space {space!r}")
    columns = ("block", "node", "checksum", "write", "reads", "pinned", "age")
    values = ({"block": index, **asdict(block)} for index, block in blocks.items())
    print_listing(columns, map(_stat_cells, blocks, blocks.values()), values, as_json)


@app.command("delete")
def delete(context: typer.Context, space: SpaceName, name: Name) -> None:
    """Delete a file's blocks.

    Example: [bold]holdfast kv delete scratch notes[/]
    """
    with connection_of(context).cluster() as cluster:
        opened = cluster.space(space)
        stored_file = StoredFile(opened, name)
        deleted = first = 0
        while count := opened.delete(stored_file.keys(first, LISTED_MAX)).deleted:
            deleted += count
            first += LISTED_MAX
    if deleted == 0:
        raise NotFound(f"nothing is stored under {name!r} in space {space!r}")
    inform(f"deleted {deleted} blocks")


@app.command("sessions")
def sessions(context: typer.Context, space: OneSpace = None, as_json: AsJson = False) -> None:
    """List the sessions whose blocks are retained in memory.

    Example: [bold]holdfast kv sessions[/]
    """
    with connection_of(context).cluster() as cluster:
        found = [it for opened in _spaces(cluster, space) for it in opened.retentions()]
    found.sort(key=lambda it: (it.holder, it.space))
    columns = ("session", "space", "blocks", "memory", "idle", "ends in")
    print_listing(columns, map(_session_cells, found), map(asdict, found), as_json)


@app.command("release")
def release(
    context: typer.Context,
    session: Annotated[str, typer.Argument(help="The id of the session or lease.")],
    space: OneSpace = None,
) -> None:
    """End a session's retention. Its blocks stay cached until they are evicted.

    Example: [bold]holdfast kv release agent-17[/]
    """
    with connection_of(context).cluster() as cluster:
        ended = [it for opened in _spaces(cluster, space) if (it := opened.release_all(session))]
    if not ended:
        raise NotFound(f"session {session!r} retains nothing: see `holdfast kv sessions`")
    blocks = counted(sum(it.blocks for it in ended), "block")
    inform(f"released {blocks} in {counted(len(ended), 'space')}")


def _spaces(cluster: Cluster, name: str | None) -> Iterator[Space]:
    """Opens one space, or each of the tenant's spaces."""
    for each in cluster.spaces() if name is None else [name]:
        try:
            yield cluster.space(each)
        except NotFound:
            # A listed space may have been deleted since.
            if name is not None:
                raise


def _session_cells(it: Retention) -> tuple[object, ...]:
    holder = it.holder if it.holder.isprintable() else ascii(it.holder)
    times = (f"{seconds:.0f} s" for seconds in (it.idle_s, it.expires_in_s))
    return holder, it.space, it.blocks, human_bytes(it.memory_bytes), *times


def _opened(cluster: Cluster, name: str, block_bytes: int | None) -> Space:
    """Opens a space, and creates it if it is missing and a block size is given."""
    try:
        return cluster.space(name, block_bytes=block_bytes, create=block_bytes is not None)
    except NotFound:
        raise NotFound(
            f"space {name!r} does not exist: pass --block-size (such as 64KiB) to create it, or "
            "run `holdfast space create` first"
        ) from None


def _stat_cells(index: int, block: BlockStat) -> tuple[object, ...]:
    return (
        index,
        block.node,
        f"{block.crc32c:08x}",
        f"{block.write_id:08x}",
        block.touches,
        "yes" if block.pinned else "no",
        f"{block.age_ms / 1000:.1f} s",
    )


@contextmanager
def _seekable(file: str) -> Iterator[BinaryIO]:
    """Opens a file, or standard input for "-". A stream is first copied to memory, because a
    temporary file would leave it on a disk unencrypted."""
    if file != "-" and expand_home(file).is_file():
        with expand_home(file).open("rb") as content:
            yield content
        return
    with io.BytesIO() as copy:
        if file == "-":
            shutil.copyfileobj(sys.stdin.buffer, copy)
        else:
            with expand_home(file).open("rb") as content:
                shutil.copyfileobj(content, copy)
        yield copy


def _fetch(stored_file: StoredFile, file: BinaryIO) -> None:
    with progress_bars() as progress:
        task = progress.add_task("reading", total=None)
        for done, whole in stored_file.get(file):
            progress.update(task, completed=done, total=whole)
