"""Uploads through the console's API."""

import http.client
import itertools
import json
import random
import socket
from contextlib import closing
from urllib.parse import urlencode

import pytest

from tests.support.gateways.console_user import User

pytestmark = pytest.mark.process
LARGE = random.Random(0).randbytes(9 << 20)
"""More than the client buffers, so that a part is on the data nodes before the end."""
_numbers = itertools.count()


@pytest.fixture
def user(served):
    return User(served, served.key)


@pytest.fixture
def volume(library):
    created = library.volume(f"uploads-{next(_numbers)}", create=True)
    yield created
    library.delete_volume(created.name, force=True)


def upload(user, volume, path, data=b"new", **values):
    """Returns the code of the error, or None."""
    query = urlencode({"volume": volume.name, "path": path, **values})
    return json.loads(user.send("POST", f"/api/file/upload?{query}", data).body).get("code")


def begin(user, volume, size, **values):
    """Returns a connection that has sent only the head of an upload to the path `file`."""
    connection = http.client.HTTPConnection(user.address, timeout=120)
    query = urlencode({"volume": volume.name, "path": "file", **values})
    headers = user.headers | {"Content-Length": str(size)}
    connection.request("POST", f"/api/file/upload?{query}", headers=headers)
    return closing(connection)


def test_a_file_keeps_its_name_and_is_replaced_only_on_request(user, volume):
    for path in ("a b/#?&=%2f+ ü", "<img src=x>", "..a"):
        assert upload(user, volume, path, b"") is None
        assert upload(user, volume, path) == "already_exists"
        user("POST file/check", 409, volume=volume.name, path=path)
        assert volume.get(path) == b""
    assert upload(user, volume, "..a", LARGE, replace="yes") is None
    assert volume.get("..a") == LARGE
    for path in ("", "..", "a/../b", "a/", "a\0"):
        assert upload(user, volume, path) == "invalid_argument", path
    assert upload(user, volume, "chunked", iter([b"new"])) == "invalid_argument"
    assert volume.info().files == 3


def test_refusals_come_before_the_data(served, library, user, volume):
    with begin(user, volume, (5 << 30) + 1) as connection:
        assert b"larger than 5 GiB" in connection.getresponse().read()
    reader = User(served, library.keys.create(actions=["read", "list"]).token)
    reader("POST file/check", 403, volume=volume.name, path="file")
    volume.snapshot("old")
    snapshot = library.volume(f"{volume.name}@old")
    assert upload(user, snapshot, "file") == "failed_precondition"
    user("POST file/check", 409, volume=snapshot.name, path="file")
    volume.update(quota_bytes=1 << 20)
    user("POST file/check", 409, volume=volume.name, path="file", size=str(len(LARGE)))
    assert upload(user, volume, "file", LARGE[: 2 << 20]) == "quota_exceeded"
    assert volume.info().files == 0


def test_a_file_and_a_folder_do_not_get_one_name(served, library, user, volume):
    volume.put("src/main.py", b"")
    volume.mkdir("empty")
    volume.symlink("src", "link")
    for code, paths in (
        ("is_a_directory", ("src", "empty")),
        ("not_a_directory", ("src/main.py/a", "src/main.py/a/b", "link/a")),
    ):
        for path, replace in itertools.product(paths, ("", "yes")):
            values = {"volume": volume.name, "path": path, "replace": replace}
            assert user("POST file/check", 409, **values)["code"] == code, path
            assert upload(user, volume, path, replace=replace) == code, path
    key = library.keys.create(actions=["write"], prefixes=["src/deep/"])
    assert upload(User(served, key.token), volume, "src/deep/new") is None


def test_an_upload_that_does_not_finish_changes_nothing(user, volume):
    volume.put("file", b"old")
    with begin(user, volume, len(LARGE) + 1, replace="yes") as connection:
        connection.send(LARGE)
        connection.sock.shutdown(socket.SHUT_WR)
        assert connection.sock.recv(1) == b""
    with begin(user, volume, len(LARGE) + 1, replace="yes") as connection:
        connection.send(LARGE)
        user("POST logout")
        connection.send(b"x")
        assert connection.getresponse().status == 401
    assert volume.get("file") == b"old"


def test_a_file_that_appears_during_an_upload_stays(user, volume):
    with begin(user, volume, len(LARGE) + 1) as connection:
        connection.send(LARGE)
        volume.put("file", b"first")
        connection.send(b"x")
        assert connection.getresponse().status == 409
    assert volume.get("file") == b"first"
