"""Workers as users start them, and ways to wait for events."""

import json
import os

from holdfast.local_cluster.waiting import wait_for
from tests.support.processes import start_command

WAIT_S = 120


def until(what, condition):
    wait_for(what, condition, WAIT_S)


def trigger_state(cluster, name):
    return next((it for it in cluster.triggers.list() if it.name == name), None)


def function_state(cluster, name):
    return next(it for it in cluster.functions.list() if it.name == name)


def published(cluster, name):
    """Returns the events in topic `name`, once the trigger of that name has caught up."""

    def has_caught_up():
        state = trigger_state(cluster, name)
        return state is None or not (state.backlog or state.is_scanning)

    until("the trigger to catch up", has_caught_up)
    topic = cluster.topic(name)
    return [json.loads(it.value) for part in range(topic.partitions) for it in topic.read(part)]


def summary(cluster, name):
    return [(it["type"].split(".")[1], it["data"]["path"]) for it in published(cluster, name)]


class Workers:
    """Runs `pipeline.py` of a folder that also holds `context.toml`."""

    def __init__(self, folder):
        self.folder, self.path, self._started = folder, folder / "pipeline.py", []

    def start(self, *options):
        log = self.folder / f"worker-{len(self._started)}.log"
        process = start_command(
            ["function", "run", self.path, *options, "--deadline", "60"],
            log,
            environment=os.environ | {"HOLDFAST_CONTEXT": str(self.folder / "context.toml")},
            directory=self.folder,
        )
        process.output = log.read_text
        self._started.append(process)
        until("the worker", lambda: "ready" in process.output() or process.poll() is not None)
        assert process.poll() is None, process.output()
        return process

    def calls(self):
        """Returns the lines that functions have added to the file `calls`, split into words."""
        path = self.folder / "calls"
        return [line.split() for line in path.read_text().splitlines()] if path.exists() else []

    def close(self):
        for process in self._started:
            process.kill()
            process.wait(WAIT_S)
            print(process.output())
