"""`cp`, `mv`, `rm` and `sync` destroy no content that coreutils and rsync keep.

A world has three trees: a local one, a volume that is mounted twice, and a second volume. The
reference has the same trees on the local disk, where each file has only one name.
"""

import os
import random
import subprocess
from pathlib import Path
from types import NoneType, SimpleNamespace

import pytest

from holdfast.local_cluster.waiting import wait_for
from holdfast_cli.exit_codes import ExitCode
from ops import programs
from tests.support.fuse.mounts import WAIT_S, Mount
from tests.support.rounds import draw_seed, rounds

PLACES = ("local", "first", "second")
NAMES = "abc"
OPTIONS = {
    "cp": ["-f", "-rf", "-rf", "-rfL", "-r"],
    "mv": ["-f", "-f", "-f", "-f", "-f", ""],
    "rm": ["", "-f", "-r", "-rf"],
    "sync": ["", "--delete", "--delete"],
}
FAULTS_OF_CP = (b"will not create hard link", b"File name too long")
"""GNU cp skips the second source of `cp -r a a/. b`, and may copy its own copy without end."""


def draw_tree(draw, top, depth=0):
    """Returns bytes for a file, text for a link and None for a directory, by path."""
    tree = {top: None}
    for name in NAMES:
        path, kind = f"{top}/{name}", draw.choice(["file", "file", "link", "tree", "tree", None])
        if kind == "tree" and depth < 2:
            tree |= draw_tree(draw, path, depth + 1)
        elif kind == "link":
            names = draw.choices(NAMES, k=draw.choice([1, 1, 2]))
            tree[path] = "../" * draw.randint(0, depth) + "/".join(names)
        elif kind:
            tree[path] = path.encode()
    files = [path for path in tree if isinstance(tree[path], bytes)]
    for path in tree:
        if isinstance(tree[path], str) and files and draw.random() < 0.4:
            tree[path] = os.path.relpath(draw.choice(files), path.rpartition("/")[0])
    return tree


def draw_command(draw, tree):
    """Returns a command, its option, and its paths, which are mostly related to each other."""
    command = draw.choice(["cp", "cp", "mv", "mv", "mv", "mv", "rm", "sync"])
    place = draw.choice(["first", "first", ""])
    kinds = draw.choice([bytes, str, NoneType] + [NoneType] * 9 * (command == "sync"))
    fitting = [it for it in tree if it.startswith(place) and isinstance(tree[it], kinds)]
    paths = [source := draw.choice(fitting or list(tree))]
    parent, _, name = source.rpartition("/")
    namesakes = [it for it in tree if it.endswith(f"/{name}") and it != source] or [source]
    related = [source, parent or source, draw.choice(namesakes).rpartition("/")[0] or source]
    if isinstance(target := tree[source], str):
        related += [os.path.normpath(f"{parent}/{target}")] * 3
    if command != "sync" and draw.random() < 0.2:
        paths += [draw.choice(namesakes), draw.choice([it for it in tree if tree[it] is None])]
    else:
        paths.append(draw.choice([*related, f"{source}/{name}", *draw.choices(list(tree), k=2)]))
    paths = [path + "/" * (draw.random() < 0.15) for path in paths]
    return command, draw.choice(OPTIONS[command]), paths


def build_locally(top, tree):
    for path, value in tree.items():
        if value is None:
            (top / path).mkdir(parents=True)
        elif isinstance(value, str):
            (top / path).symlink_to(value)
        else:
            (top / path).write_bytes(value)
            os.utime(top / path, ns=(0, mtime_ns(value)))


def build_in_volume(volume, prefix, place, tree):
    files = []
    for path, value in tree.items():
        if path.startswith(place):
            if value is None:
                volume.mkdir(f"{prefix}{path}")
            elif isinstance(value, str):
                volume.symlink(value, f"{prefix}{path}")
            else:
                files.append((f"{prefix}{path}", value, {"mtime_ns": mtime_ns(value)}))
    volume.batch.put(files)


def mtime_ns(content):
    """Files of one size and time would be equal to `sync`."""
    return int.from_bytes(content[::-2][:3] + content[:1]) * 10**9


def local_contents(top):
    files = (Path(folder, name) for folder, _, names in os.walk(top) for name in names)
    return {path.read_bytes() for path in files if not path.is_symlink()}


def volume_contents(volume, prefix):
    return set(volume.batch.get([e.path for e in volume.list(prefix, recursive=True) if e.is_file]))


def run_reference(top, command, option, paths):
    if command == "sync":
        program = [programs.find("rsync"), "-a"]
        paths = [f"{path}/" for path in paths]
    else:
        program = [programs.find("coreutils").with_name(command)]
        if command != "rm" and "f" not in option:
            program.append("--update=none")
        if command == "cp" and "r" in option:  # For Holdfast, "a/" stands for the content.
            paths = [*(f"{it}." if it.endswith("/") else it for it in paths[:-1]), paths[-1]]
    arguments = [*program, *option.split(), *paths]
    options = {"cwd": top, "env": {"LC_ALL": "C"}, "timeout": WAIT_S}
    return subprocess.run(arguments, capture_output=True, check=False, **options).stderr


@pytest.fixture
def world(mounts, volume, run):
    mounted, points = mounts
    both = [points["durable"], points["other"]]
    return SimpleNamespace(first=mounted, second=volume, mounts=both, run=run)


def spelled(draw, world, top, prefix, command, paths):
    """Returns the arguments for Holdfast, or None if two of them would both be local."""

    def names(path):
        place = path.partition("/")[0]
        if place == "local":
            return [f"{top}/{path}"]
        url = f"holdfast://{getattr(world, place).name}/{prefix}{path}"
        in_mounts = [f"{mount}/{prefix}{path}" for mount in world.mounts if place == "first"]
        return [url, url, *in_mounts]

    for _ in range(20):
        arguments = [draw.choice(names(path)) for path in paths]
        is_url = [it.startswith("holdfast:") for it in arguments]
        if all(is_url) or (command != "rm" and (is_url[-1] or all(is_url[:-1]))):
            return arguments
    return None


@pytest.mark.programs
def test_generated_commands(world, tmp_path):
    print("seed", seed := draw_seed())
    draw, faults, succeeded = random.Random(seed), [], 0
    for number in range(count := rounds(80, 1000)):
        tree = {path: value for place in PLACES for path, value in draw_tree(draw, place).items()}
        ours, theirs, prefix = tmp_path / "ours", tmp_path / "theirs", f"world-{seed}-{number}/"
        command, option, paths = draw_command(draw, tree)
        if not (arguments := spelled(draw, world, ours, prefix, command, paths)):
            continue
        build_locally(theirs, tree)
        build_locally(ours, {path: it for path, it in tree.items() if path.startswith("local")})
        for place in PLACES[1:]:
            build_in_volume(getattr(world, place), prefix, place, tree)
        for mount in world.mounts:
            wait_for("the mount to show the tree", (mount / prefix).exists, WAIT_S)
        told = run_reference(theirs, command, option, paths)
        # The partial copy that cp then leaves may hold a file that a later source replaces.
        is_accident = command == "cp" and len(paths) > 2 and b"into itself" in told
        is_accident |= any(message in told for message in FAULTS_OF_CP)
        done = world.run(command, *option.split(), *arguments, expect=None)
        kept = local_contents(ours).union(
            *(volume_contents(volume, prefix) for volume in (world.first, world.second))
        )
        if not is_accident and (lost := local_contents(theirs) - kept):
            faults.append(f"{command} {option} {arguments} lost {lost} of {tree}: {done.stderr}")
        succeeded += not done.stderr
        subprocess.run(["rm", "-rf", ours, theirs], check=True, timeout=WAIT_S)
    assert not faults, "\n".join(faults)
    assert succeeded > count // 8, "refusing everything would keep all content too"


@pytest.fixture
def place(shared):
    """Files in a directory, as `url` and in the mounts `a` and `b`."""
    for name in ("d/f", "d/d/f", "e/f"):
        (shared.a / name).parent.mkdir(exist_ok=True)
        (shared.a / name).write_text(name)
    for link, target in {"link": "d/f", "up": "d", "far": "up/f", "e/l": "../d/l"}.items():
        (shared.a / link).symlink_to(target)
    (shared.a / "d/l").write_text("d/l")
    shared.url = f"holdfast://{shared.volume.name}/{shared.prefix}".rstrip("/")
    return shared


@pytest.mark.parametrize(
    ("command", "told"),
    [
        ("mv -f {a}/d/f {url}/d/", "the same file"),
        ("mv -f {url}/d/f {b}/d/f", "the same file"),
        ("mv -f {a}/up/f {url}/d/f", "the same file"),
        ("cp -f {url}/d/f {a}/link", "the same file"),
        ("mv -f {a}/d {url}/", "into itself"),
        ("mv -f {url}/d {b}/d/d", "into itself"),
        ("cp -rf {url}/d/d/ {url}/d/d/", "into itself"),
        ("cp -rf {a}/d/ {url}/", "would overwrite the source"),
        ("mv -f {url}/link {url}/d/f", "symbolic link to"),
        ("mv -f {url}/far {a}/d/f", "symbolic link to"),
        ("cp -rf {a}/far {url}/d/f", "symbolic link to"),
        ("sync --delete {a}/d/d {url}/d", "overlap"),
        ("sync --delete {url}/d {a}/../..", "overlap"),
    ],
)
def test_one_file_behind_two_names_is_refused(run, place, command, told):
    before = volume_contents(place.volume, place.prefix)
    # A dry run, because this destination holds everything that the tests have mounted.
    extra = ["--dry-run"] if command.endswith("..") else []
    arguments = [word.format(**vars(place)) for word in command.split()]
    assert told in run(*arguments, *extra, expect=ExitCode.USAGE).stderr
    assert volume_contents(place.volume, place.prefix) == before


def test_mv_replaces_only_the_names_that_it_was_given(run, place):
    url, volume = place.url, place.volume
    told = run("mv", "-f", f"{url}/d/f", f"{url}/e/f", f"{url}/new/", expect=ExitCode.USAGE).stderr
    assert "an earlier source" in told
    assert [volume.get(place.prefix + it) for it in ("new/f", "e/f")] == [b"d/f", b"e/f"]
    volume.put(f"{place.prefix}other/e/f", b"other")
    told = run("mv", "-f", f"{place.a}/e", f"{url}/other", expect=ExitCode.FAILED).stderr
    assert "moving a directory replaces no file" in told
    assert [volume.get(place.prefix + it) for it in ("other/e/f", "e/f")] == [b"other", b"e/f"]
    (place.a / "to-l").symlink_to("d/l")
    run("mv", "-f", f"{url}/e/f", f"{place.a}/to-l")
    assert [volume.get(place.prefix + it) for it in ("to-l", "d/l")] == [b"e/f", b"d/l"]


def test_a_link_in_a_tree_does_not_replace_its_own_file(run, place):
    run("cp", "-rf", f"{place.url}/e/", f"{place.url}/d", expect=ExitCode.USAGE)
    assert [place.volume.get(place.prefix + it) for it in ("d/l", "d/f")] == [b"d/l", b"e/f"]


@pytest.mark.parametrize("options", [(), ("--write-back",)])
def test_a_mount_of_a_directory_is_recognized(run, flash_cluster, volume, tmp_path, options):
    volume.mkdir("a b")
    with Mount(flash_cluster, f"{volume.name}/a b", tmp_path / "m n", *options) as point:
        url = f"holdfast://{volume.name}"
        (point / "c").mkdir()
        (point / "c/f").write_bytes(b"only")
        run("mv", "-f", f"{point}/c/f", f"{url}/a b/c/f", expect=ExitCode.USAGE)
        run("mv", f"{point}/c/f", f"{url}/c/f")
        assert (volume.get("c/f"), volume.exists("a b/c/f")) == (b"only", False)


def test_a_link_to_a_directory_can_be_mounted(flash_cluster, volume, tmp_path):
    volume.put("step-100/model", b"weights")
    volume.symlink("step-100", "latest")
    with Mount(flash_cluster, f"{volume.name}/latest", tmp_path / "point", "--create") as point:
        assert (point / "model").read_bytes() == b"weights"


def test_sync_keeps_versions_of_a_directory_that_it_removes(run, volume, tmp_path):
    volume.objects.configure(versioning="enabled")
    files = {path: path.encode() for path in ("top", "gone/a", "gone/deep/b")}
    versions = {path: volume.objects.put(path, data).version for path, data in files.items()}
    (tmp_path / "empty").mkdir()
    run("sync", str(tmp_path / "empty"), f"holdfast://{volume.name}", "--delete")
    assert list(volume.list()) == []
    for path, version in versions.items():
        with volume.objects.open(path, version) as file:
            assert file.read() == files[path]


def test_mv_keeps_the_content_of_a_directorys_key(run, volume, tmp_path):
    volume.objects.put("d/", b"content")
    run("mv", f"holdfast://{volume.name}/d", str(tmp_path), expect=ExitCode.USAGE)
    assert volume.objects.stat("d/").size == len(b"content")
