"""An agent's work in /workspace, for `python3 -c` in a pod. It fails at the first error.

It holds an open file and two kinds of lock, runs fsx and commits to git in loops, and prints a line
for each round. Once /tmp/stop exists, it checks what it has written, and ends.
"""

import fcntl
import os
import subprocess
import threading
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from pathlib import Path

FSX_WEIGHTS = "[weights]\nclose_open = 1\nfsync = 1\ntruncate = 1\n"
GIT = ("git", "-c", "user.name=agent", "-c", "user.email=agent@example.com", "-C", "repository")


def run(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, timeout=600)
    assert (done.returncode, done.stderr) == (0, ""), (command, done.stdout[-2000:], done.stderr)
    return done.stdout


def repeat(step) -> int:
    """Returns the number of rounds."""
    number = 0
    while not Path("/tmp/stop").exists():
        step(number)
        os.write(1, f"{step.__name__} {number}\n".encode())
        number += 1
    return number


def fsx(number: int) -> None:
    run("fsx", "-q", "-f", "/tmp/fsx.toml", "-P", "/tmp", "-N", "200", "-S", str(number), "fsx")


def commit(number: int) -> None:
    Path(f"repository/{number % 10}").write_text(f"{number}\n" * 100)
    run(*GIT, "add", ".")
    run(*GIT, "-c", "gc.auto=0", "commit", "--quiet", "--message", str(number))


def main() -> None:
    os.chdir("/workspace")
    Path("/tmp/fsx.toml").write_text(FSX_WEIGHTS)
    run("git", "init", "--quiet", "--initial-branch=main", "repository")
    held, flocked, locked = (
        os.open(it, os.O_RDWR | os.O_CREAT, 0o644) for it in ("held", "flock", "lockf")
    )
    fcntl.flock(flocked, fcntl.LOCK_EX)
    fcntl.lockf(locked, fcntl.LOCK_EX)

    def append(number: int) -> None:
        os.write(held, f"{number}\n".encode())
        if number % 10 == 0:
            os.fsync(held)
        threading.Event().wait(0.1)

    threads = ThreadPoolExecutor(3)
    loops = [threads.submit(repeat, it) for it in (fsx, commit, append)]
    wait(loops, return_when=FIRST_EXCEPTION)
    Path("/tmp/stop").touch()
    _, commits, lines = (it.result() for it in loops)
    assert os.pread(held, 1 << 20, 0).decode() == "".join(f"{it}\n" for it in range(lines))
    for descriptor in (held, flocked, locked):
        os.close(descriptor)
    run(*GIT, "fsck", "--strict", "--no-dangling")
    assert run(*GIT, "log", "--reverse", "--format=%s").split() == [*map(str, range(commits))]


if __name__ == "__main__":
    main()
