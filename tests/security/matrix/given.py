"""Preparations that the rows of several protocols share."""

from tests.security.matrix.keys import EVERYTHING


def upload(cell):
    """Returns the id of an upload with one part."""
    started = cell.tenant.lake.create_upload("in/upload")
    started.put_part(1, b"part")
    return started.id


def uploads(cell):
    for path in ("in/upload-marked-upload", "hidden/hidden-name"):
        cell.tenant.lake.create_upload(path)


def snapshot(cell):
    """Takes the snapshot `old`, and then changes a file."""
    cell.tenant.lake.snapshot("old")
    cell.tenant.lake.put("in/plain", b"changed")


def deleted_file(cell):
    """Deletes a file with versioning on."""
    objects = cell.tenant.lake.objects
    objects.configure(versioning="enabled")
    objects.delete("in/plain")


def changes(cell):
    cell.tenant.lake.batch.put({"in/marked-name": b"", "out/new": b"", "hidden/hidden-name": b""})


def changed_clone(cell):
    """Makes `lake-new` a clone of `lake` with changed files."""
    clone = cell.tenant.lake.clone("lake-new")
    paths = ("in/new", "in/file", "in/marked-name", "out/new", "hidden/hidden-name")
    clone.batch.put(dict.fromkeys(paths, b"new"))


def changed_origin(cell):
    """Makes `lake-new` a clone of `lake`, which then gets another file."""
    cell.tenant.lake.clone("lake-new")
    cell.tenant.lake.put("in/incoming", b"marked-bytes")


def empty_volume(cell):
    cell.tenant.cluster.volume("lake-new", create=True)


def hidden_rule(cell):
    cell.tenant.hide_a_rule()


def spare_key(cell):
    return cell.tenant.create_key("spare", [EVERYTHING]).id
