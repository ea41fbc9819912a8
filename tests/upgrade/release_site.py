"""A local cluster whose daemons run 0.4.0 until they are upgraded."""

import tomllib

import tomli_w

import holdfast
from holdfast.local_cluster.daemon_configs import is_serving
from holdfast.local_cluster.waiting import wait_for
from tests.support.processes import ExecutedDaemon
from tests.upgrade.release_cluster import DEADLINE_S, as_release, runs_release


class ReleaseSite(holdfast.LocalCluster):
    def _daemon(self, name, module, config):
        settings = tomllib.loads(config.read_text())
        settings.pop("temporary", None)
        config.write_text(tomli_w.dumps(settings))
        daemon = ExecutedDaemon(name, module, config, self.directory / f"{name}.log")
        daemon.launcher = as_release("5eaaf4c0")
        return daemon

    def _start_gateways(self, say):
        loaded = self.gateways["site"]
        loaded.kill()
        self.gateways["site"] = self._daemon(
            loaded.name, "holdfast_gateways.site", loaded.config_path
        )
        super()._start_gateways(say)
        assert all(runs_release(it.pid) for it in (*self.members, self.gateways["site"]))

    def upgrade(self, *daemons):
        for daemon in daemons:
            daemon.launcher = ()
            daemon.restart()
        self.wait_for_members(DEADLINE_S)
        wait_for("the gateway", lambda: is_serving(self.gateways["site"]), DEADLINE_S)
