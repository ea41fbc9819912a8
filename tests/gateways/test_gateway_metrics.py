"""The limits on a gateway's metrics."""

import pytest

from holdfast.errors import ConfigInvalid
from holdfast_gateways.runtime.metrics import TENANTS_MAX, GatewayMetrics, MetricsEndpoint


def test_series_are_bounded_and_nothing_goes_uncounted():
    metrics = GatewayMetrics("s3", MetricsEndpoint())
    for number in range(5000):
        metrics.observe(f"op-{number}", "ok", 0.01, tenant=f"tenant-{number}")
    families = {family.name: family.samples for family in metrics.collect()}
    for name, limit in (("requests", 513), ("tenant_requests", TENANTS_MAX + 1)):
        samples = families[f"holdfast_gateway_{name}"]
        assert len(samples) == limit
        assert sum(sample.value for sample in samples) == 5000


@pytest.mark.parametrize(
    ("listen", "token", "message"),
    [
        ("0.0.0.0:9400", None, "pass --metrics-token"),
        ("9400", None, "the metrics address"),
        (None, "file:token", "needs --metrics-listen"),
    ],
)
def test_an_open_or_malformed_endpoint_is_refused(listen, token, message):
    with pytest.raises(ConfigInvalid, match=message):
        MetricsEndpoint(listen, token)
