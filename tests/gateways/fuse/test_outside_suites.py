"""The test suites of git and CPython in a mount, with the local disk as the control.

A case that passes on the local disk must pass in the mount, and may not be skipped there.
"""

import contextlib
import functools
import os
import re
import signal
import subprocess
import xml.etree.ElementTree as ET

import pytest

from ops.programs import find
from tests.support.fuse.mounts import Mount

pytestmark = pytest.mark.heavy

SUITE_S = 800
GIT_SCRIPTS = """
    t0001-init t0010-racy-git t0050-filesystem t0055-beyond-symlinks t1004-read-tree-m-u-wf
    t1050-large t1301-shared-repo t1410-reflog t1700-split-index t2003-checkout-cache-mkdir
    t2007-checkout-symlink t2020-checkout-detach t2021-checkout-overwrite t2060-switch
    t2070-restore t2080-parallel-checkout-basics t2108-update-index-refresh-racy t2200-add-update
    t2201-add-update-typechange t2400-worktree-add t2401-worktree-prune t2403-worktree-move
    t2501-cwd-empty t3000-ls-files-others t3210-pack-refs t3300-funny-names t3400-rebase
    t3402-rebase-merge t3403-rebase-skip t3407-rebase-abort t3420-rebase-autostash
    t3433-rebase-across-mode-change t3501-revert-cherry-pick t3600-rm t3700-add t3903-stash
    t3905-stash-include-untracked t4102-apply-rename t4103-apply-binary t4114-apply-typechange
    t4115-apply-symlink t4129-apply-samemode t4135-apply-weird-filenames t4151-am-abort
    t4200-rerere t5304-prune t5600-clone-fail-cleanup t5604-clone-reference t5605-clone-local
    t6400-merge-df t6405-merge-symlinks t6411-merge-filemode t6415-merge-dir-to-symlink
    t6426-merge-skip-unneeded-updates t6436-merge-overwrite t6500-gc t6501-freshen-objects
    t7001-mv t7060-wtstatus t7063-status-untracked-cache t7102-reset t7201-co t7300-clean
    t7501-commit-basic-functionality t7508-status t7600-merge t7700-repack
    t7701-repack-unpack-unreachable
"""
"""None of these uses the network."""
CPYTHON_MODULES = "test_os test_shutil test_tarfile test_mmap test_sqlite3"
KNOWN_DIFFERENCES = {
    r"test_os\.Pep383Tests\.": "Names must be UTF-8.",
    r"test_sqlite3\..*\.test_open_(with_)?undecodable_": "Names must be UTF-8.",
    r"test_tarfile\..*\.test_sparse_file_": "Write-back stores a small file's gaps as zeros.",
}
"""Patterns of cases that need not pass in a mount, each with the limit that the guide states."""


def run_suite(command, directory, variables, log):
    """Returns the output of a suite, and leaves none of its processes behind."""
    with (
        log.open("wb") as output,
        subprocess.Popen(
            command,
            cwd=directory,
            env={"PATH": os.defpath, "LANG": "C.UTF-8", "HOME": log.parent, **variables},
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        ) as suite,
    ):
        try:
            suite.wait(SUITE_S)
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(suite.pid, signal.SIGKILL)
    return log.read_text(errors="replace")


def run_git_script(script, place, logs):
    """Runs a script in `place`, and returns the cases that pass."""
    options = (f"--root={place}", "--verbose-log", "-x", "--no-chain-lint", "--no-bin-wrappers")
    # This skips the cases that start gpg's agent, whose socket's path may be too long.
    (logs / "gpg").symlink_to("/bin/false")
    variables = {"TEST_OUTPUT_DIRECTORY": logs, "PATH": f"{logs}:{os.defpath}"}
    command = ("sh", f"./{script}.sh", *options)
    output = run_suite(command, find("git-source") / "t", variables, logs / "output")
    return {f"{script} {case}" for case in re.findall(r"^ok (\d+ - .*)", output, re.MULTILINE)}


def run_cpython_module(module, place, logs):
    """Runs a module's tests with Debian's Python in `place`, and returns the cases that pass."""
    (logs / "test").symlink_to(find("cpython-source") / "Lib/test")
    report = logs / "report.xml"
    options = ("--verbose", f"--tempdir={place}", f"--junit-xml={report}")
    command = ("/usr/bin/python3.11", "-S", "-m", "test", *options, module)
    output = run_suite(command, logs, {"TMPDIR": place, "PYTHONPATH": logs}, logs / "output")
    assert report.exists(), f"the interpreter has crashed:\n{output[-5000:]}"
    cases = list(ET.parse(report).iter("testcase"))
    others = ("error", "failure", "skipped")
    failed = {case.get("name") for case in cases if any(it.tag in others for it in case)}
    return {case.get("name") for case in cases} - failed


SUITES = {
    **dict.fromkeys(GIT_SCRIPTS.split(), run_git_script),
    **dict.fromkeys(CPYTHON_MODULES.split(), run_cpython_module),
}


@pytest.fixture(scope="module")
def passed_locally(tmp_path_factory):
    """Returns the cases of a suite that pass on the local disk. Both modes share the run."""

    @functools.cache
    def run(suite):
        return SUITES[suite](suite, *map(tmp_path_factory.mktemp, ("local", f"{suite}-local")))

    return run


@pytest.mark.parametrize("options", [(), ("--write-back",)], ids=["durable", "write-back"])
@pytest.mark.parametrize("suite", SUITES)
def test_what_passes_on_the_local_disk_passes_in_a_mount(
    flash_cluster, volume, passed_locally, tmp_path, suite, options
):
    expected = passed_locally(suite)
    assert expected, "no case passes on the local disk"
    with Mount(flash_cluster, volume.name, tmp_path / "mount", *options) as point:
        (point / "work").mkdir()
        differences = expected - SUITES[suite](suite, point / "work", tmp_path)
    print(f"{len(expected)} cases pass on the local disk. The suite's logs are in {tmp_path}.")
    unknown = [
        case
        for case in sorted(differences)
        if not any(re.search(pattern, case) for pattern in KNOWN_DIFFERENCES)
    ]
    assert not unknown, "these cases pass only on the local disk:\n" + "\n".join(unknown)
