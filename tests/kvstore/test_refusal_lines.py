"""A flood of refusals cannot fill a disk with log lines."""

from unittest.mock import Mock

import structlog

from holdfast_kvstore.runtime.logs import BURST_LINES, RefusalLineLimit


def test_refusals_beyond_the_rate_are_only_counted():
    clock, lines = Mock(return_value=0.0), structlog.testing.LogCapture()
    log = structlog.wrap_logger(None, processors=[RefusalLineLimit(clock), lines])
    clock.return_value = 3600.0
    for _ in range(BURST_LINES):
        log.warning("denied")
        log.warning("audit", outcome="denied")
    assert len(lines.entries) == BURST_LINES
    lines.entries.clear()
    log.warning("audit", outcome="done")
    log.warning("stopping")
    clock.return_value += 1
    for _ in range(20):
        log.warning("audit", outcome="failed")
    assert [line.get("omitted", 0) for line in lines.entries] == [0, 0, BURST_LINES] + [0] * 9
