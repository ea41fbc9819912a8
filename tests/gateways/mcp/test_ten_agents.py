"""Ten agents edit clones through `holdfast mcp`, and their merges equal those of git."""

import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

import holdfast_kvstore

pytestmark = pytest.mark.full
AGENTS = 10
SHARED = "errors.py"
MOVED = {2: ("objects/names.py", "naming/rules.py"), 5: ("security", "safety")}
"""What an agent moves. Each other agent edits a file at its old path."""
ENVIRONMENT = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1"}


def git(folder, *arguments):
    command = ["git", "-c", "user.name=A", "-c", "user.email=a@example.com", *arguments]
    return subprocess.check_output(command, cwd=folder, env=ENVIRONMENT, text=True)


def files_of(folder):
    paths = (it for it in folder.rglob("*") if it.is_file())
    return {str(it.relative_to(folder)): it for it in paths}


def edit_of(number, path, text):
    """Returns the edit of a line that is this agent's own, and far from the others' lines."""
    lines = [it for it in text.split("\n") if it.strip() and text.count(it) == 1]
    assert len(lines) >= 3 * AGENTS
    line = lines[number * (len(lines) // AGENTS)]
    return "edit", {"path": path, "old_string": line, "new_string": f"{line}\n# agent {number}"}


def steps_of(number, folder):
    steps = [edit_of(number, SHARED, (folder / SHARED).read_text())]
    source, destination = MOVED.get(number, ("", ""))
    if source:
        steps.append(("move", {"source": source, "destination": destination}))
    for path in ("objects/names.py", "security/secret.py"):
        now = path.replace(source, destination, 1) if source else path
        steps.append(edit_of(number, now, (folder / path).read_text()))
    steps.append(("write", {"path": f"notes/{number}.md", "content": f"Agent {number}.\n"}))
    deleted = sorted(folder.glob("runtime/*.py"))[number]
    steps.append(("delete", {"path": f"runtime/{deleted.name}"}))
    if number == 7:
        steps.append(("delete", {"path": "placement", "recursive": True}))
    return steps


def apply_locally(folder, tool, path="", **arguments):
    target = folder / (path or arguments["destination"])
    target.parent.mkdir(exist_ok=True)
    if tool == "edit":
        text = target.read_text()
        target.write_text(text.replace(arguments["old_string"], arguments["new_string"]))
    elif tool == "write":
        target.write_text(arguments["content"])
    elif tool == "move":
        git(folder, "mv", arguments["source"], arguments["destination"])
    else:
        git(folder, "rm", "-r", path)


def test_ten_clones_merge_as_git_merges_them(serve, volume, volume_name, tmp_path):
    folder = tmp_path / "repository"
    source = Path(holdfast_kvstore.__file__).parent
    shutil.copytree(source, folder, ignore=shutil.ignore_patterns("__pycache__"))
    (folder / SHARED).chmod(0o755)
    git(folder, "init", "--initial-branch=main")
    git(folder, "add", ".")
    git(folder, "commit", "-m", "Start")
    volume.batch.put(
        (name, path.read_bytes(), {"mode": path.stat().st_mode & 0o777})
        for name, path in files_of(folder).items()
    )
    names = [volume.clone(volume_name()).name for _ in range(AGENTS)]
    agents = [serve(name, volumes=[name, volume.name]) for name in names]
    for number, agent in enumerate(agents):
        git(folder, "switch", "-c", f"agent-{number}", "main")
        for tool, arguments in steps_of(number, folder):
            getattr(agent, tool)(**arguments)
            apply_locally(folder, tool, **arguments)
        agent.checkpoint()
        agent.delete(path="objects", recursive=True)
        agent.undo()
        git(folder, "add", ".")
        git(folder, "commit", "-m", f"Agent {number}")

    git(folder, "switch", "main")
    for number, agent in enumerate(agents):
        agent.merge(reviewed=re.search('reviewed="(.*)"', agent.diff(patch=False))[1])
        git(folder, "merge", "--no-edit", f"agent-{number}")
        merged = {
            it.path: (volume.get(it.path), it.mode & 0o100)
            for it in volume.list(recursive=True)
            if it.is_file and not it.path.startswith(".git/")
        }
        assert merged == {
            name: (path.read_bytes(), path.stat().st_mode & 0o100)
            for name, path in files_of(folder).items()
            if not name.startswith(".git/")
        }, f"after agent {number}"
    for path in (SHARED, "naming/rules.py", "safety/secret.py"):
        assert volume.get(path).count(b"# agent ") == AGENTS
