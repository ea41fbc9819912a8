"""Metrics, `holdfast top`, the alert rules and the dashboard, against a live cluster."""

import itertools
import json
import os
import pty
import re
import select
import shutil
import subprocess
import sys
import termios
import urllib.error
import urllib.parse
from pathlib import Path
from types import SimpleNamespace

import grpc
import pytest

import holdfast
from holdfast.local_cluster.layout import free_ports
from holdfast.local_cluster.waiting import wait_for
from holdfast_cli.exit_codes import ExitCode
from holdfast_gateways.grpc.daemon import GrpcGateway
from holdfast_gateways.runtime.config import GatewayConfig, Listener, Upstream
from holdfast_gateways.runtime.metrics import MetricsEndpoint
from holdfast_kvstore.functions import FUNCTION_PROPERTY, SOURCE_PROPERTY
from ops import programs
from tests.support.client.cache_traffic import loop_over
from tests.support.client.command_runner import runner
from tests.support.gateways.storage_client import NO_PROXY, Storage
from tests.support.monitored_cluster import (
    OPENER,
    TOKEN,
    repeating,
    scrape,
    scrape_text,
    serve_metrics,
)
from tests.support.patience import PATIENT
from tests.support.privileges import require_program

pytestmark = pytest.mark.process
FOLDER = Path(__file__).resolve().parents[2] / "ops/monitoring"
META, DATA, GATEWAY = "holdfast_metanode_", "holdfast_datanode_", "holdfast_gateway_"
BLOCK = bytes(64 << 10)
WAIT_S = 120


@pytest.fixture(scope="module")
def live(daemons, tmp_path_factory):
    """One node of each kind and a gateway, with a busy tenant `local` and an idle one."""
    layout = holdfast.LocalLayout(arena_mib=128, flash_mib=256, gc_grace_s=5, down_after_ms=60_000)
    token = tmp_path_factory.mktemp("metrics") / "token"
    token.write_text(TOKEN)
    with holdfast.LocalCluster(layout) as local:
        meta, data = serve_metrics(local)
        idle_key = local.admin.create_tenant("idle").api_key
        endpoint = MetricsEndpoint(f"127.0.0.1:{free_ports(1)[0]}", f"file:{token}")
        upstream = Upstream(local.address, metadata_s=60)
        gateway = GrpcGateway(GatewayConfig(upstream, Listener("127.0.0.1:0"), metrics=endpoint))
        with (
            grpc.insecure_channel(gateway.start(), NO_PROXY) as channel,
            local.connect(timeouts=PATIENT) as cluster,
        ):
            volume = cluster.volume("data", create=True, quota_bytes=1 << 30)
            volume.put("kept", BLOCK)
            volume.put("garbage", BLOCK)
            volume.delete("garbage")
            marks = {FUNCTION_PROPERTY: "work", SOURCE_PROPERTY: "jobs"}
            cluster.topic("fn.work", create=True, properties=marks)
            cluster.topic("events", create=True, table="data.default.events")
            try:
                with repeating(traffic(cluster, Storage(channel, local.key, "data"))):
                    yield SimpleNamespace(
                        local=local, meta=meta, data=data, gateway=endpoint.listen, key=idle_key
                    )
            finally:
                gateway.stop()


def traffic(cluster, storage):
    space = cluster.space("model", block_bytes=len(BLOCK), create=True)
    region, numbers = space.allocate(2 * len(BLOCK)), itertools.count()

    def one_round():
        key = b"%d" % next(numbers)
        space.put([key], region.blocks(indices=[0]))
        space.match([key, b"absent"])
        space.get([key, b"absent"], region.blocks(indices=[0, 1]))
        storage.Stat(path="kept")
        with pytest.raises(grpc.RpcError):
            storage.Stat(path="absent")
        with pytest.raises(holdfast.NotFound):
            cluster.describe_space("absent")

    return one_round


def eventually(address, name, **labels):
    return wait_for(f"{name} {labels}", lambda: scrape(address)(name, **labels), WAIT_S)


def test_every_endpoint_needs_its_token(live):
    for address in (live.meta, live.data, live.gateway):
        with pytest.raises(urllib.error.HTTPError, match="401") as refused:
            OPENER.open(f"http://{address}/metrics", timeout=60)
        refused.value.close()
        assert scrape(address)("process_resident_memory_bytes") > 0


def test_usage_is_served_by_name(live):
    assert eventually(live.meta, META + "space_memory_bytes", tenant="local", space="model")
    assert eventually(live.data, DATA + "tenant_read_bytes_total", tenant="local") >= len(BLOCK)
    total = scrape(live.meta)
    assert total(META + "volume_bytes", tenant="local", volume="data") == len(BLOCK)
    assert total(META + "volume_quota_bytes", tenant="local", volume="data") == 1 << 30
    assert total(META + "tenant_files", tenant="local") == 1
    assert total(META + "tenant_memory_bytes", tenant="idle") == 0
    assert total(META + "usage_omitted") == 0


def test_requests_are_counted_by_outcome_and_timed(live):
    eventually(live.meta, META + "requests_total", method="Tenancy/DescribeSpace", code="not_found")
    eventually(live.meta, META + "request_duration_seconds_sum", method="Namespace/Write")
    for code in ("ok", "not_found"):
        eventually(live.gateway, GATEWAY + "requests_total", operation="Stat", code=code)
    total = scrape(live.gateway)
    assert total(GATEWAY + "request_duration_seconds_count") == total(GATEWAY + "requests_total")
    assert total(GATEWAY + "tenant_sent_bytes_total", gateway="grpc", tenant="local") > 0
    assert total(GATEWAY + "faults_total") == 0


def test_top_shows_the_operator_every_tenant_and_node(live, tmp_path):
    run = runner(live.local, tmp_path / "context.toml")

    def busy():
        sample = json.loads(run("--deadline", "60", "top", "--json").stdout)
        return sample["total"]["hit_rate"] and sample["total"]["write_p99_s"] and sample

    sample = wait_for("traffic", busy, WAIT_S)
    assert list(sample["nodes"].values()) == [sample["total"] | {"hit_rate": None}]
    assert sample["total"]["hit_rate"] == pytest.approx(0.5)
    assert 0 < sample["total"]["read_p50_s"] <= sample["total"]["read_p99_s"]
    assert sample["tenants"]["local"] == sample["total"]
    reads_per_s = sample["total"]["hits_per_s"] / 2  # A block is found by a match and by a get.
    assert sample["total"]["read_bytes_per_s"] == pytest.approx(reads_per_s * len(BLOCK), rel=0.5)
    assert sample["tenants"]["idle"]["requests_per_s"] == 0
    names = [line.split("\t")[0] for line in run("--deadline", "60", "top").stdout.splitlines()]
    assert sorted(names) == ["1 data-1", "NODE", "TENANT", "idle", "local"]
    assert "does not exist" in run("--tenant", "nobody", "top", expect=ExitCode.NOT_FOUND).stderr


def test_top_draws_on_a_terminal_until_q(live):
    ours, theirs = pty.openpty()
    local, screen = live.local, bytearray()
    options = ["--address", local.address, "--secret", f"file:{local.secret_path}"]
    command = [sys.executable, "-m", "holdfast", "top", "--deadline", "60", *options]
    variables = os.environ | {"TERM": "xterm", "COLUMNS": "50", "LINES": "24"}

    def read():
        if select.select([ours], [], [], 0)[0]:
            screen.extend(os.read(ours, 1 << 16))
        return screen

    with subprocess.Popen(command, stdin=theirs, stdout=theirs, env=variables) as top:
        try:
            wait_for("the table of nodes", lambda: b"data-1" in read(), WAIT_S)
            os.write(ours, b"q")
            wait_for("the exit", lambda: read() and top.poll() is not None, WAIT_S)
            assert top.returncode == 0
            assert b"peak" in screen and b"READ" in screen and b"FLASH" not in screen
            assert termios.tcgetattr(theirs)[3] & termios.ECHO
        finally:
            top.kill()
            os.close(ours)
            os.close(theirs)


def test_a_tenant_sees_only_its_own_activity(live):
    with holdfast.connect(live.local.address, tenant="idle", key=live.key, timeouts=PATIENT) as own:
        wait_for("a history", lambda: own.activity(history_after_ms=0).history, WAIT_S)
        activity = own.activity(history_after_ms=0)
        assert not activity.nodes and not activity.tenants
        assert not any(point.rates.requests for point in (activity.now, *activity.history))
        assert own.describe_tenant().name == "idle"
        with holdfast.connect(live.local.address, key=own.keys.create().token) as limited:
            for call in (limited.activity, limited.describe_tenant):
                with pytest.raises(holdfast.PermissionDenied):
                    call()


def promtool(*arguments, **options):
    command = [require_program("promtool"), *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=WAIT_S, **options)


@pytest.mark.programs
def test_promtool_accepts_the_configuration_and_the_rules_fire_as_tested(tmp_path):
    shutil.copytree(FOLDER, tmp_path, dirs_exist_ok=True)
    (tmp_path / "metrics.token").write_text(TOKEN)
    for arguments in (
        ("check", "config", tmp_path / "prometheus.yml"),
        ("test", "rules", Path(__file__).with_name("alert_scenarios.yml")),
    ):
        ended = promtool(*arguments)
        assert ended.returncode == 0, ended.stdout + ended.stderr


@pytest.mark.programs
def test_promtool_accepts_every_scrape(live):
    text = "".join(
        line
        for address in (live.meta, live.data, live.gateway)
        for line in scrape_text(address).splitlines(keepends=True)
        # The released `certificate_days_left` keeps its name, although promtool wants seconds.
        if "process_" not in line and "certificate_days_left" not in line
    )
    ended = promtool("check", "metrics", input=text)
    assert ended.returncode == 0, ended.stderr


@pytest.fixture(scope="module")
def query(live, tmp_path_factory):
    """Evaluates PromQL in a Prometheus that scrapes the cluster."""
    folder, address = tmp_path_factory.mktemp("prometheus"), f"127.0.0.1:{free_ports(1)[0]}"
    job = {
        "job_name": "holdfast",
        "authorization": {"credentials": TOKEN},
        "static_configs": [{"targets": [live.meta, live.data, live.gateway]}],
    }
    config = {"global": {"scrape_interval": "2s"}, "scrape_configs": [job]}
    (folder / "prometheus.yml").write_text(json.dumps(config))

    def evaluate(expression):
        url = f"http://{address}/api/v1/query?{urllib.parse.urlencode({'query': expression})}"
        try:
            with OPENER.open(url, timeout=60) as response:
                return [it["value"][1] for it in json.load(response)["data"]["result"]]
        except urllib.error.HTTPError as error:
            with error:
                if error.code != 503:
                    pytest.fail(f"{expression}: {error.read()}")
        except urllib.error.URLError:
            pass
        return []  # It is still starting.

    files = ("--config.file=prometheus.yml", "--storage.tsdb.path=data")
    command = [programs.find("prometheus"), f"--web.listen-address={address}", *files]
    with subprocess.Popen(command, cwd=folder, env={"PATH": os.defpath}) as server:
        try:
            yield evaluate
        finally:
            server.kill()


@pytest.mark.programs
def test_every_series_that_the_alerts_select_exists(query):
    rules = "\n".join(
        re.findall(r"^ *expr: (.*)$", (FOLDER / "alerts.yml").read_text(), re.MULTILINE)
    )
    selectors = set(re.findall(r"\bholdfast_[a-z_]+(?:\{[^}]*\})?", rules))
    # These need TLS, several data nodes or a fault: see test_process_metrics.py, test_ailments.py
    # and the scenarios.
    selectors -= {
        META + "ailment",
        DATA + "certificate_days_left",
        DATA + "rdma_port_down",
        META + "certificate_days_left",
        META + 'groups_unreadable{redundancy!="single"}',
    }
    assert len(selectors) > 30
    for selector in sorted(selectors | {META + "groups_unreadable"}):
        wait_for(selector, lambda selector=selector: query(selector), WAIT_S)


@pytest.mark.programs
def test_every_panel_of_the_dashboard_has_data(query):
    panels = json.loads((FOLDER / "dashboard.json").read_text())["panels"]
    expressions = [target["expr"] for panel in panels for target in panel.get("targets", ())]
    assert len(expressions) > 30
    for expression in expressions:
        for name, value in {"$job": ".*", "$tenant": ".*", "$__rate_interval": "5m"}.items():
            expression = expression.replace(name, value)  # noqa: PLW2901
        wait_for(expression, lambda it=expression: set(query(it)) - {"NaN"}, WAIT_S)


def test_garbage_collection_is_counted(live):
    assert eventually(live.meta, META + "gc_slices_deleted_total") >= 1
    wait_for("an empty queue", lambda: scrape(live.meta)(META + "gc_slices_due") == 0, WAIT_S)


def test_the_hit_rate_curve_is_served_for_tenants_with_traffic(live):
    # This is the last test of `live`, because its burst stays in the rates for five seconds.
    with live.local.connect(timeouts=PATIENT) as cluster:
        loop_over(cluster, cluster.space("loop", block_bytes=4096, create=True), 1000, times=2)
    total, prefix = scrape(live.meta), META + "tenant_cache_"
    measured = total(prefix + "hit_ratio", tenant="local")
    assert measured == pytest.approx(0.5, abs=0.05)
    assert total(META + "cache_hit_ratio") == pytest.approx(measured, abs=0.005)
    for scale in ("0.25", "4"):
        estimated = total(prefix + "estimated_hit_ratio", tenant="local", scale=scale)
        assert estimated == pytest.approx(measured, abs=0.05)
    assert total(META + "space_cache_hit_ratio", space="loop") == pytest.approx(0.5, abs=0.05)
    assert total(prefix + "served_bytes", tenant="local", tier="memory") > 0
    assert total(prefix + "size_bytes", tenant="local") > 0
    assert total(prefix + "hit_ratio", tenant="idle") is None
