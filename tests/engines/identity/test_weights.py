"""Equal weights have equal digests, wherever they lie."""

from __future__ import annotations

import hashlib
import subprocess
import sys
from pathlib import Path

import pytest

from holdfast.engines._identity.weights import weights_digest
from holdfast.errors import NotFound
from tests.support.engines.checkpoints import checkpoint

ENDS_WHILE_DIGESTING = """
import sys, threading
from pathlib import Path
from holdfast.engines._identity.weights import weights_digest

threading.Thread(target=weights_digest, args=(Path(sys.argv[1]),), daemon=True).start()
while not any(each.name.startswith("holdfast-digest") for each in threading.enumerate()):
    pass
"""


def test_the_place_does_not_count_and_every_byte_does(tmp_path: Path) -> None:
    first = weights_digest(checkpoint(tmp_path / "a"))
    assert weights_digest(checkpoint(tmp_path / "b")) == first
    assert weights_digest(checkpoint(tmp_path / "c", weights=b"onf")) != first


def test_files_that_are_no_weights_do_not_count(tmp_path: Path) -> None:
    folder = checkpoint(tmp_path / "a")
    before = weights_digest(folder)
    (folder / "tokenizer.json").write_text("{ }")
    assert weights_digest(folder) == before


def test_blobs_named_by_their_digest_are_not_read(tmp_path: Path) -> None:
    plain = checkpoint(tmp_path / "plain")
    linked, blobs = tmp_path / "linked", tmp_path / "blobs"
    linked.mkdir()
    blobs.mkdir()
    for file in plain.glob("*.safetensors"):
        blob = blobs / hashlib.sha256(file.read_bytes()).hexdigest()
        blob.write_bytes(b"")  # the name is believed
        (linked / file.name).symlink_to(blob)
    assert weights_digest(linked) == weights_digest(plain)


def test_a_single_file_can_be_named(tmp_path: Path) -> None:
    file = tmp_path / "adapter.npz"
    file.write_bytes(b"x")
    assert len(weights_digest(file)) == 64


def test_a_folder_without_weights_is_an_error_that_says_so(tmp_path: Path) -> None:
    with pytest.raises(NotFound, match="no weight file"):
        weights_digest(tmp_path)


def test_a_process_ends_without_waiting_for_files_that_are_being_read(tmp_path: Path) -> None:
    for number in range(8):
        with (tmp_path / f"model-{number}.safetensors").open("wb") as file:
            file.truncate(1 << 40)  # sparse: no room is taken, and reading takes many minutes
    command = [sys.executable, "-c", ENDS_WHILE_DIGESTING, str(tmp_path)]
    subprocess.run(command, check=True, timeout=50)


def test_a_file_that_cannot_be_read_is_an_error(tmp_path: Path) -> None:
    folder = checkpoint(tmp_path / "a")
    (folder / "model-1.safetensors").unlink()
    (folder / "model-1.safetensors").symlink_to("/proc/self/mem")  # opens, and fails when read
    with pytest.raises(OSError, match="Input/output"):
        weights_digest(folder)
