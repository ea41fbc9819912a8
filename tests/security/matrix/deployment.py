"""The cluster with all its gateways, its tenants, and the audit records that rows expect."""

import itertools
import os
import re
import signal
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import cached_property

import holdfast
from holdfast.local_cluster.layout import free_ports
from holdfast.local_cluster.waiting import wait_for
from tests.security.matrix.keys import EVERYTHING, Key
from tests.security.matrix.tenant import ISSUER, SETUP, Tenant
from tests.support.gateways.processes import gateway_processes
from tests.support.live_folders import files_below
from tests.support.monitored_cluster import scrape_text, serve_metrics
from tests.support.patience import PATIENT

WAIT_S = 120
_LAYOUT = {
    "issuers": [{"url": ISSUER}],
    "arena_mib": 256,
    "flash_mib": 1024,
    "down_after_ms": 60_000,
    "serve": "site",
}
_GATEWAYS = ("grpc", "s3", "kafka", "sql", "vectors", "console", "iceberg")
_STORED_MAX = 200
"""Refusals of one log, after which a row might exceed its burst of 256."""
_WAITING_MAX = 20
"""Expected refusals, beyond which those of another row might be summarized without their paths."""
_SECRET_PART = 12


class Deployment:
    """`stack` ends all that it starts."""

    def __init__(self, stack, folder):
        self._stack, self._folder = stack, folder
        self.local = stack.enter_context(holdfast.LocalCluster(holdfast.LocalLayout(**_LAYOUT)))
        # Tenants share no extent. The next call restarts the data node.
        config = self.local.data_nodes[0].config_path
        config.write_text(f"extent_mib = 2\n{config.read_text()}")
        self._metrics = serve_metrics(self.local)
        self.addresses = {"native": self.local.address} | self._start_gateways()
        self.threads = stack.enter_context(ThreadPoolExecutor(8))
        self.secrets = {self.local.secret_path.read_text().strip()}
        self.errors = []
        """The texts of all failed calls."""
        self.audit = Audit(self.local.admin.audit)
        self._pools, self._numbers = defaultdict(list), itertools.count()
        self._foreign, _ = self.create_tenant("foreign")
        key = self._foreign.keys.create(rules=(rules := [EVERYTHING, "audit"]))
        self.secrets.add(key.secret)
        self.foreign = Key("another tenant", "foreign", key.id, key.secret, rules)

    def _start_gateways(self):
        s3, *pages = (f"127.0.0.1:{port}" for port in free_ports(1 + len(_GATEWAYS)))
        self._metrics += pages
        options = {
            name: ["--metrics-listen", it] for name, it in zip(_GATEWAYS, pages, strict=True)
        }
        options["s3"] += ["--listen", s3]
        options["iceberg"] += ["--s3-url", f"http://{s3}"]
        started = self._stack.enter_context(gateway_processes(self.local, self._folder, **options))
        for gateway in started.values():  # They then stop side by side.
            self._stack.callback(os.kill, gateway.pid, signal.SIGTERM)
        return {name: gateway.address for name, gateway in started.items()}

    @property
    def gateway_token(self):
        return (self._folder / "token").read_text()

    @cached_property
    def peer(self):
        """The cluster of a second site, which is named `there`."""
        peer = self._stack.enter_context(holdfast.LocalCluster(holdfast.LocalLayout(**_LAYOUT)))
        for name, cluster in (("here", self.local), ("there", peer)):
            cluster.admin.sites.init(name, cluster.gateway_address("site"), {})
        peer.admin.sites.add(self.local.admin.sites.token())
        return peer

    def connect(self, key, tenant=None, at=None):
        """Returns a client whose calls the audit checks leave aside."""
        address = (at or self.local).address
        client = holdfast.connect(address, tenant=tenant, key=key, timeouts=PATIENT, protocol=SETUP)
        return self._stack.enter_context(client)

    def create_tenant(self, name, at=None):
        """Returns its client and its API key."""
        key = (at or self.local).admin.create_tenant(name).api_key
        self.secrets.add(key)
        return self.connect(key, name, at), key

    def suspended_key(self, name):
        cluster, _ = self.create_tenant(name)
        key = cluster.keys.create(rules=[EVERYTHING])
        self.secrets.add(key.secret)
        cluster.close()
        self.local.admin.suspend_tenant(name)
        return Key("suspended", name, key.id, key.secret, [], "permission_denied")

    def clear_foreign_volumes(self):
        """Deletes the volumes that the other tenant's key has made, and returns their names."""
        for name in (names := self._foreign.volumes()):
            self._foreign.delete_volume(name, force=True)
        return names

    def new_tenant(self):
        return Tenant(self, f"tenant-{next(self._numbers)}")

    def tenant(self, pool=""):
        """Returns a tenant whose logs will store the refusals of one more row at once."""
        self.audit.read()
        tenants = self._pools[pool]
        for tenant in list(tenants):
            if tenant.is_usable and self.audit.has_room(tenant.name):
                return tenant
            if not (tenant.is_usable and self.audit.waiting(tenant.name)):
                tenants.remove(tenant)
                tenant.cluster.close()
        tenants.append(self.new_tenant())
        return tenants[-1]

    def leaked_secrets(self):
        """Returns the places that have a part of a secret."""
        self.audit.read()
        logs = files_below(self.local.directory, "*.log") + files_below(self._folder, "*.log")
        assert len(logs) > len(_GATEWAYS)
        texts = {str(log): log.read_text() for log in logs}
        texts |= {f"the metrics at {it}": scrape_text(it) for it in self._metrics}
        texts["the audit log"] = repr(list(self.audit.records.values()))
        texts["an error"] = "\n".join(self.errors)
        secrets = {*self.secrets, self.gateway_token.rpartition("_")[2]}
        parts = {part for secret in secrets for part in _parts(secret)}
        return [
            place
            for place, text in texts.items()
            if any(parts & _parts(word) for word in set(re.findall(r"[\w-]{12,}", text)))
        ]


def _parts(word):
    return {word[at : at + _SECRET_PART].lower() for at in range(len(word) - _SECRET_PART + 1)}


class Audit:
    """Follows the cluster's log. Each row has an address of its own, by which records are found."""

    def __init__(self, log):
        self._log, self._cursor = log, None
        self.records = defaultdict(list)
        self._refusals = Counter()
        self._expected = []

    def read(self):
        """Returns the records that are new."""
        found, more = [], True
        while more:
            page = self._log.page(cursor=self._cursor, limit=1000)
            found += page.records
            self._cursor, more = page.cursor, page.more
        for record in found:
            self.records[record.address].append(record)
            self._refusals[record.tenant, record.category] += bool(record.count)
        self._expected = [it for it in self._expected if not any(map(it[2], self.records[it[1]]))]
        return found

    def expect(self, tenant, address, matches, description):
        """Notes that a record with this address must appear, for which `matches` is true."""
        self._expected.append((tenant, address, matches, description))

    def waiting(self, tenant):
        return sum(it[0] == tenant for it in self._expected)

    def has_room(self, tenant):
        stored = max(self._refusals[tenant, it] for it in ("refusal", "authentication"))
        waiting = self.waiting(tenant)
        return stored + waiting < _STORED_MAX and waiting < _WAITING_MAX

    def missing(self, deadline_s=WAIT_S):
        """Waits for the expected records, and describes those that do not come."""
        with suppress(holdfast.DeadlineExceeded):
            wait_for("the refusals", lambda: self.read() is None or not self._expected, deadline_s)
        return [it[3] for it in self._expected]
