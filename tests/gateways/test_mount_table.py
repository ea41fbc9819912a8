"""The parser of the kernel's mount table, which the mount and the CSI driver share."""

from __future__ import annotations

from holdfast_kvstore.runtime.mount_table import parse_mounts


def test_escapes_optional_fields_and_an_empty_source_are_parsed():
    plain, volume = parse_mounts(
        b"20 1 0:5 / /dev rw - tmpfs  rw\n"
        b"31 20 0:60 /a /mnt/x\\040y\rz ro,nodev shared:7 - fuse.holdfast holdfast://v user_id=0\n"
    )
    assert (plain.id, plain.point, plain.source, plain.settings) == (b"20", b"/dev", b"", b"rw")
    assert (volume.parent, volume.root, volume.point) == (b"20", b"/a", b"/mnt/x y\rz")
    assert (volume.kind, volume.source) == (b"fuse.holdfast", b"holdfast://v")
