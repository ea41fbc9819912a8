"""A save replaces a file as a whole, or not at all."""

import asyncio
import contextlib
import errno
import gc
import gzip
import io
import random
import subprocess
import sys
import tarfile
import zipfile

import fsspec
import numpy as np
import pytest

import holdfast
from holdfast._volumes.data.writing import STREAM_BUFFER_BYTES
from tests.support.patience import PATIENT
from tests.support.rounds import draw_seed, rounds

OPENERS = {
    "volume": lambda volume, fs, path, mode: volume.open("f", mode),
    "closing": lambda volume, fs, path, mode: contextlib.closing(volume.open("f", mode)),
    "fs": lambda volume, fs, path, mode: fs.open(path, mode),
    "fs+": lambda volume, fs, path, mode: fs.open(path, mode.replace("w", "w+")),
    "OpenFile": lambda volume, fs, path, mode: fsspec.core.OpenFile(fs, path, mode),
}
WRAPPED = ("closing", "OpenFile")


@pytest.fixture
def options(flash_cluster):
    local = flash_cluster
    return {"address": local.address, "tenant": local.tenant, "key": local.key, "timeouts": PATIENT}


@pytest.fixture
def fs(options):
    return fsspec.filesystem("holdfast", **options)


@pytest.fixture
def path(volume):
    """The file "f", which has good content."""
    volume.put("f", b"good")
    return f"{volume.name}/f"


@pytest.fixture
def warned(volume, caplog):
    """Returns the warnings about the volume's files since the last call."""

    def take():
        lines = [line for line in caplog.messages if f" of volume {volume.name} " in line]
        caplog.clear()
        return lines

    return take


def unsaved(volume):
    """Returns the data that was kept beside the file "f"."""
    return [volume.get(it.path) for it in volume.list(".f.unsaved-")]


def fail_to_save(context, data):
    with contextlib.suppress(KeyboardInterrupt), context as file:
        file.write(data)
        file.flush()
        raise KeyboardInterrupt


@pytest.mark.parametrize("mode", ["wb", "w"])
@pytest.mark.parametrize("opener", OPENERS)
def test_only_a_block_that_ends_well_replaces_the_file(volume, fs, path, warned, opener, mode):
    data = b"new" if "b" in mode else "new"
    fail_to_save(OPENERS[opener](volume, fs, path, mode), data)
    (warning,) = warned()
    assert ("not replaced" if opener in WRAPPED else "without storing") in warning
    assert "KeyboardInterrupt" in warning
    assert unsaved(volume) == [b"new"] * (opener in WRAPPED)
    assert volume.get("f") == b"good"
    with OPENERS[opener](volume, fs, path, mode) as file:
        file.write(data)
    assert (volume.get("f"), warned()) == (b"new", [])


@pytest.mark.parametrize("opener", OPENERS)
def test_at_a_free_path_only_the_files_own_block_discards(volume, fs, warned, opener):
    fail_to_save(OPENERS[opener](volume, fs, f"{volume.name}/f", "w"), "new")
    is_wrapped = opener in WRAPPED
    (warning,) = warned()
    assert ("may be incomplete" if is_wrapped else "without storing") in warning
    assert volume.exists("f") == is_wrapped


def test_a_report_that_is_closed_in_except_during_an_exit_is_stored(volume):
    def report():
        file = volume.open("report", "wb")
        file.write(b"the run has ended")
        try:
            file.write({}["details"])
        except KeyError:
            file.close()

    with contextlib.suppress(RuntimeError), contextlib.ExitStack() as stack:
        stack.callback(report)
        raise RuntimeError
    assert volume.get("report") == b"the run has ended"


@pytest.mark.parametrize("mode", ["wb", "wt"])
@pytest.mark.parametrize("codec", ["gzip", "bz2", "xz", "zip"])
def test_compressed_saves(volume, fs, path, codec, mode):
    data = b"new" if "b" in mode else "new"
    for opener in (fs.open, lambda *where, **how: fsspec.core.OpenFile(fs, *where, **how)):
        volume.put("f", b"good")
        fail_to_save(opener(path, mode, compression=codec), data)
        gc.collect(0)
        assert volume.get("f") == b"good"
        with opener(path, mode, compression=codec) as file:
            file.write(data)
        with fs.open(path, compression=codec) as file:
            assert file.read() == b"new"


def test_a_compressed_save_reports_that_it_was_not_stored(volume, fs, path):
    volume.update(quota_bytes=10)
    with pytest.raises(OSError, match="quota") as caught:
        with fs.open(path, "wb", compression="gzip") as file:
            file.write(b"new")
    assert (caught.value.errno, volume.get("f")) == (errno.EDQUOT, b"good")


def test_libraries_that_open_or_wrap_the_file(volume, options, path):
    import pandas as pd

    class Unprintable:
        def __str__(self):
            raise KeyError

    with pytest.raises(KeyError):
        pd.DataFrame([1, Unprintable()]).to_csv(f"holdfast://{path}", storage_options=options)
    fail_to_save(gzip.GzipFile(mode="wb", fileobj=volume.open("f", "wb")), b"new")
    with contextlib.suppress(KeyError), volume.open("f", "wb") as file:
        np.savez(file, weights=np.zeros(10))
        raise KeyError
    assert volume.get("f") == b"good"


def test_libraries_that_close_the_file_while_their_error_propagates(volume, fs, path, warned):
    import pyarrow as pa
    import pyarrow.parquet as pq

    def with_pyarrow():
        with pq.ParquetWriter(path, pa.schema([("a", pa.int8())]), filesystem=fs) as writer:
            writer.write_table(pa.table({"other": [1]}))

    def with_text():
        with io.TextIOWrapper(volume.open("f", "wb"), "ascii") as file:
            file.writelines(["a", "é"])

    def with_zipfile():
        with zipfile.ZipFile(volume.open("f", "wb"), "w") as archive:
            archive.writestr("a", b"a")
            archive.write("/missing")

    def with_tarfile():
        with contextlib.closing(volume.open("f", "wb")) as file:
            with tarfile.open(fileobj=file, mode="w:gz") as archive:
                archive.add("/missing")

    def with_finally():
        file = volume.open("f", "wb")
        try:
            np.save(file, np.array([None]), allow_pickle=False)
        finally:
            file.close()

    for save in (with_pyarrow, with_text, with_zipfile, with_tarfile, with_finally):
        with pytest.raises((ValueError, OSError, holdfast.FailedPrecondition)):
            save()
        assert (volume.get("f"), len(warned())) == (b"good", 1), save.__name__


def test_a_close_after_a_failed_write_raises(volume, path, warned):
    file = volume.open("f", "wb")
    with pytest.raises(holdfast.errors.InvalidArgument):
        file.write(None)
    with pytest.raises(holdfast.errors.InvalidArgument):
        file.close()
    assert (volume.get("f"), len(warned())) == (b"good", 1)


@pytest.mark.parametrize("opener", OPENERS)
def test_a_block_that_ignores_a_failed_write_raises(volume, fs, path, opener):
    volume.update(quota_bytes=10)
    with (
        pytest.raises((holdfast.QuotaExceeded, OSError), match=r"quota|a write failed"),
        OPENERS[opener](volume, fs, path, "w") as file,
        pytest.raises((holdfast.QuotaExceeded, OSError)),
    ):
        file.write("x" * STREAM_BUFFER_BYTES)
    assert volume.get("f") == b"good"


@pytest.mark.parametrize("error", [KeyError, SystemExit, KeyboardInterrupt])
@pytest.mark.parametrize("opener", ["volume", "fs"])
def test_a_close_in_finally_raises_and_keeps_the_data(volume, fs, path, opener, error):
    def save():
        file = OPENERS[opener](volume, fs, path, "w")
        try:
            file.write("results")
            raise error
        finally:
            file.close()
            pytest.fail("close returned")

    refusal = holdfast.FailedPrecondition if opener == "volume" else OSError
    with pytest.raises(error if error is KeyboardInterrupt else refusal, match=r"\.f\.unsaved-"):
        save()
    assert (volume.get("f"), unsaved(volume)) == (b"good", [b"results"])


@pytest.mark.parametrize("opener", WRAPPED)
def test_a_wrappers_block_passes_on_the_programs_own_error(volume, fs, path, opener):
    data = bytes(STREAM_BUFFER_BYTES + 1)

    def save():
        with OPENERS[opener](volume, fs, path, "wb") as file:
            file.write(data)
            raise KeyError

    with pytest.raises(KeyError, match="unsaved-"):
        save()
    is_kept = unsaved(volume) == [data]
    assert is_kept and volume.get("f") == b"good"


def test_what_loses_no_data_gives_no_warning(volume, fs, path, warned):
    volume.open("f", "wb").discard()
    volume.open("f", "a").write("!")
    with pytest.raises(KeyError), fs.open(path) as file:
        raise KeyError
    file = volume.open("f", "ab")
    file.write(b"!")
    try:
        raise KeyError
    except KeyError:
        file.close()
    assert (volume.get("f"), warned()) == (b"good!!", [])


@pytest.mark.process
def test_files_that_are_open_when_the_program_ends_are_reported(volume, flash_cluster, path):
    program = """if True:
        import sys, threading, holdfast
        address, tenant, key, name = sys.stdin.read().split()
        volume = holdfast.connect(address, tenant=tenant, key=key).volume(name)
        (replaced := volume.open("f", "wb")).write(b"new")
        (appended := volume.open("log", "ab")).write(b"new")
        threading.Thread(target=lambda: threading.Event().wait(), daemon=True).start()
    """
    local = flash_cluster
    given = f"{local.address} {local.tenant} {local.key} {volume.name}"
    options = {"input": given, "capture_output": True, "text": True, "timeout": 120}
    done = subprocess.run([sys.executable, "-c", program], check=True, **options)
    assert done.stderr.count("the program ended without closing it") == 2
    assert volume.get("f") == b"good"


def test_a_cancelled_task_saves_nothing(volume, fs, path):
    async def save(opener):
        async with contextlib.AsyncExitStack() as stack:
            stack.enter_context(OPENERS[opener](volume, fs, path, "w")).write("new")
            asyncio.current_task().cancel()
            await asyncio.Event().wait()

    for opener in OPENERS:
        with pytest.raises(asyncio.CancelledError):
            asyncio.run(save(opener))
    assert volume.get("f") == b"good"


def test_a_transaction_leaves_out_a_save_that_failed(volume, fs, path):
    with fs.transaction:
        fail_to_save(fs.open(path, "w"), "new")
        fail_to_save(fsspec.core.OpenFile(fs, path, "wb"), b"new")
        with fs.open(f"{path}.gz", "w", compression="infer") as file:
            file.write("other")
        assert not volume.exists("f.gz")
        with pytest.raises(OSError, match="in a transaction"):
            fs.open(path, "w+b")
    assert (volume.get("f"), gzip.decompress(volume.get("f.gz"))) == (b"good", b"other")


@pytest.mark.parametrize("opener", ["volume", "fs", "OpenFile"])
def test_saving_while_an_error_is_handled_works(volume, fs, path, warned, opener):
    @contextlib.contextmanager
    def reporting():
        try:
            yield
        except KeyError:
            with OPENERS[opener](volume, fs, path, "w") as report:
                report.write("report")

    with reporting():
        raise KeyError
    assert (volume.get("f"), warned()) == (b"report", [])
    context = OPENERS[opener](volume, fs, path, "w")
    context.__enter__().write("doubtful")
    try:
        raise KeyError
    except KeyError:
        with pytest.raises((holdfast.FailedPrecondition, OSError), match="was not replaced"):
            context.close()
    assert (volume.get("f"), unsaved(volume)) == (b"report", [b"doubtful"])


@pytest.mark.parametrize("compression", [None, "gzip"])
def test_the_files_own_block_replaces_it_in_an_except_clause(fs, path, warned, compression):
    file = fs.open(path, "w", compression=compression)
    try:
        raise KeyError
    except KeyError:
        with file:
            file.write("deliberate")
    assert (fs.open(path, compression=compression).read(), warned()) == (b"deliberate", [])


def test_a_transaction_that_raises_reports_its_files(volume, fs, path, warned):
    with contextlib.suppress(KeyError), fs.transaction:
        fs.pipe_file(path, b"new")
        raise KeyError
    assert (volume.get("f"), len(warned())) == (b"good", 1)


@pytest.mark.parametrize(("mode", "data"), [("wb", b"new"), ("w", "new")])
@pytest.mark.parametrize("opener", ["volume", "fs"])
def test_a_file_that_is_never_closed_replaces_nothing(volume, fs, path, opener, mode, data):
    with pytest.raises(KeyError):
        OPENERS[opener](volume, fs, path, mode).write({}["missing"])
    assert volume.get("f") == b"good"
    OPENERS[opener](volume, fs, path, mode).write(data)
    assert (volume.get("f"), unsaved(volume)) == (b"good", [b"new"])
    OPENERS[opener](volume, fs, path, mode).close()
    assert volume.get("f") == b""
    volume.delete("f")
    OPENERS[opener](volume, fs, path, mode).write(data)
    assert volume.get("f") == b"new"


def test_a_wrapper_that_is_never_closed_replaces_nothing(volume, fs, path):
    class Closer:
        def __init__(self, file):
            self._file = file
            file.write(b"new")

        def __del__(self):
            self._file.close()

    io.TextIOWrapper(volume.open("f", "wb"), "ascii").write("new")
    io.BufferedWriter(volume.open("f", "wb")).write(b"new")
    Closer(volume.open("f", "wb"))
    fsspec.core.OpenFile(fs, path, "w").open().write("new")
    gc.collect()
    assert (volume.get("f"), unsaved(volume)) == (b"good", [b"new"] * 4)


@pytest.mark.parametrize("writer", ["put", "batch", "open", "fsspec", "upload", "object"])
def test_a_replaced_file_keeps_its_mode_owner_and_extended_attributes(volume, fs, writer):
    xattrs = {"user.note": b"kept", "s3.content-encoding": b"gzip"}
    volume.put("f", b"old", mode=0o4750, uid=7, gid=8, xattrs=xattrs, metadata={"md5": "old"})
    match writer:
        case "put":
            volume.put("f", b"new")
        case "batch":
            volume.batch.put({"f": b"new"})
        case "open":
            with volume.open("f", "wb") as file:
                file.write(b"new")
        case "fsspec":
            fs.pipe_file(f"{volume.name}/f", b"new")
        case "upload":
            (upload := volume.create_upload("f")).put_part(1, b"new")
            upload.complete()
        case "object":
            volume.objects.put("f", b"new")
    entry = volume.stat("f")
    assert (entry.mode, entry.uid, entry.gid, entry.metadata) == (0o750, 7, 8, {})
    assert volume.objects.stat("f").xattrs == ({} if writer == "object" else {"user.note": b"kept"})
    assert volume.put("f", b"", mode=0o600).mode == 0o600
    volume.symlink("f", "link")
    assert volume.put("link", b"").mode == 0o644


def test_an_open_that_fails_replaces_nothing(volume, fs, path):
    for call in (
        lambda: volume.open("f", "w", encoding="unknown"),
        lambda: fs.open(path, "w", encoding="unknown", compression="gzip"),
        lambda: fs.open(path, "wb", compression="unknown"),
    ):
        with pytest.raises((LookupError, ValueError), match="unknown"):
            call()
    gc.collect()
    assert volume.get("f") == b"good"


@pytest.mark.parametrize("scale", [100, STREAM_BUFFER_BYTES])
def test_a_new_file_can_be_changed_anywhere_before_it_appears(volume, path, tmp_path, scale):
    print("seed", seed := draw_seed())
    draw = random.Random(seed)
    with volume.open("f", "w+b") as ours, (tmp_path / "f").open("w+b") as theirs:
        for _ in range(rounds(25, 100)):
            call = draw.choice(
                [
                    *[("write", draw.randbytes(draw.randrange(scale // 2)))] * 3,
                    *[("seek", draw.randrange(2 * scale))] * 2,
                    ("seek", 0, io.SEEK_END),
                    ("read", draw.randrange(scale)),
                    ("truncate", draw.randrange(3 * scale)),
                ]
            )
            is_equal = getattr(ours, call[0])(*call[1:]) == getattr(theirs, call[0])(*call[1:])
            assert is_equal, call[0]
        assert volume.get("f") == b"good"
    is_equal = volume.get("f") == (tmp_path / "f").read_bytes()
    assert is_equal


@pytest.mark.parametrize("actions", [["write"], ["create", "read"]])
def test_limited_keys_can_save_a_large_archive(flash_cluster, client, volume, actions):
    key = client.keys.create(volumes=[volume.name], actions=actions).token
    data = random.Random(0).randbytes(STREAM_BUFFER_BYTES + 1)
    with holdfast.connect(flash_cluster.address, key=key, timeouts=PATIENT) as limited:
        with limited.volume(volume.name).open("f", "wb") as file:
            with zipfile.ZipFile(file, "w") as archive:
                archive.writestr("member", data)
    is_equal = zipfile.ZipFile(io.BytesIO(volume.get("f"))).read("member") == data
    assert is_equal


def test_a_key_that_cannot_read_replaces_nothing_at_a_seek(flash_cluster, client, volume, path):
    def save(data, error=None):
        with blind.open("f", "wb") as file:
            file.write(data)
            file.seek(0)
            file.write(b"N")
            if error:
                raise error

    key = client.keys.create(volumes=[volume.name], actions=["write"]).token
    with holdfast.connect(flash_cluster.address, key=key, timeouts=PATIENT) as limited:
        blind = limited.volume(volume.name)
        with pytest.raises(KeyError):
            save(b"new", KeyError)
        with pytest.raises(holdfast.PermissionDenied):
            save(bytes(STREAM_BUFFER_BYTES + 1))
        assert volume.get("f") == b"good"
        save(b"new")
    assert volume.get("f") == b"New"


def test_a_copy_keeps_the_mode_of_the_file_that_it_replaces(volume):
    volume.put("public", b"new", mode=0o644)
    volume.put("private", b"old", mode=0o600)
    assert (volume.copy("public", "private").mode, volume.copy("public", "other").mode) == (
        0o600,
        0o644,
    )


def test_a_file_that_is_still_open_fails_its_transaction(volume, fs, path):
    with pytest.raises(OSError, match="still open"), fs.transaction:
        fs.open(path, "wb").write(b"half")
    assert volume.get("f") == b"good"
