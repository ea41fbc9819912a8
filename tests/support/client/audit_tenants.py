"""A tenant whose audit records a test can read."""

from dataclasses import dataclass

import holdfast
from holdfast.local_cluster.waiting import wait_for
from tests.support.shared_cluster import WAIT_S


@dataclass
class Tenant:
    name: str
    key: str
    cluster: holdfast.Cluster

    def records(self, **filters):
        return list(self.cluster.audit.records(**filters))

    def wait_for_refusals(self, count, **filters):
        """Refusals are stored a moment after the call. Returns the records of `count` of them."""
        return wait_for_refusals(self.cluster.audit, count, **filters)


def wait_for_refusals(log, count, **filters):
    def counted():
        return sum(record.count for record in log.records(**filters))

    wait_for(f"{count} refusals with {filters}", lambda: counted() >= count, WAIT_S)
    return [record for record in log.records(**filters) if record.count]
