"""Installs the output of `holdfast init` on machines, starts it, and validates the cluster.

The tests share one cluster, and those that damage it come last. systemd does not run here: a stub
records what `install.sh` asks of it, and the daemons are started as their units say.
"""

import json
import shlex
import shutil
import signal
import stat

import pytest

from holdfast.local_cluster.waiting import wait_for
from tests.support.client.command_runner import run_with
from tests.support.deploy.machines import COMMAND_S, Machines

pytestmark = [
    pytest.mark.programs,
    pytest.mark.process,
    pytest.mark.timeout(600),
]  # The first one starts 11 daemons.

CLUSTER = """
[metanode]
hosts = [{metanodes}]
nodes.down_after_ms = "2m"
raft.election_ticks = 30
encrypt = true

[datanode]
hosts = ["data-[1-{data_nodes}]"]
arena_mib = "96MiB"
prefault = false
join_deadline_s = "10m"  # Nothing here restarts a node that gives up.
encrypt = true
metrics.listen = "0.0.0.0:9400"
flash = {{path = "/var/lib/holdfast/flash", size_mib = "256MiB"}}

[gateway.grpc]
hosts = ["gateway"]
max_calls = 32

[gateway.s3]
hosts = ["gateway"]
port = 8443
metrics_listen = "0.0.0.0:9402"

[gateway.site]
hosts = ["data-6"]
"""
METANODES = '"10.78.0.[1-3]"'
SYSTEMCTL = 'echo "$*" >>/run/systemctl.log; [ "$1" != is-active ] || [ -e "/run/$3.active" ]'
PATIENT = ("--deadline", "30s", "--duration", "0")


class Deployment:
    def __init__(self, machines, folder):
        self.machines = machines
        self.file, self.output = folder / "cluster.toml", folder / "cluster"
        self.variables = {"HOLDFAST_CONTEXT": self.output / "context.toml"}

    def init(self, *options, metanodes=METANODES, data_nodes=6):
        self.file.write_text(CLUSTER.format(metanodes=metanodes, data_nodes=data_nodes))
        run_with({}, "init", str(self.file), *options)

    def install(self, name, status=0, files_of=None):
        machine = self.machines[name]
        machine.add_program("systemctl", SYSTEMCTL)
        host = files_of or (machine.address if name.startswith("meta") else name)
        return machine.run("sh", self.output / "hosts" / host / "install.sh", status=status)

    def boot(self, name):
        """Starts the units that were enabled."""
        machine = self.machines[name]
        for target in ("/var/lib/holdfast", "/run/holdfast"):
            if not machine.path(target).exists():
                (source := machine.folder / target.split("/")[1]).mkdir()
                machine.mount(source, target)
                machine.run("chown", "holdfast:holdfast", target)
        calls = machine.path("/run/systemctl.log").read_text().splitlines()
        for unit in {call.split()[-1] for call in calls if call.startswith("enable --now")}:
            instance = unit.removesuffix(".service").partition("@")[2]
            file = machine.path(f"/etc/systemd/system/{unit.replace(f'@{instance}', '@')}")
            lines = file.read_text().replace("%i", instance).splitlines()
            values = dict(line.split("=", 1) for line in lines if "=" in line)
            command = values["ExecStart"]
            if "EnvironmentFile" in values:
                text = machine.path(values["EnvironmentFile"]).read_text()
                (options,) = shlex.split(text, comments=True)
                command = command.replace("$OPTIONS", options.removeprefix("OPTIONS="))
            machine.start(unit, command.split(), values["User"])
            machine.path(f"/run/{unit}.active").touch()

    def holdfast(self, *arguments, status=0):
        operator = self.machines["operator"]
        return operator.run("holdfast", *arguments, status=status, variables=self.variables)

    def validate(self, *options, accepted):
        done = self.holdfast("validate", "--json", *PATIENT, *options, status=None)
        output = f"{done.stdout}\n{done.stderr}\n{self.machines.logs()}"
        assert done.returncode == (0 if accepted else 6), output
        report = json.loads(done.stdout)
        assert report["accepted"] is accepted
        return report

    def tenants(self):
        return json.loads(self.holdfast("tenant", "list", "--json", "--deadline", "30s").stdout)


@pytest.fixture(scope="module")
def deployment(tmp_path_factory):
    folder = tmp_path_factory.mktemp("deployment")
    hosts = [*(f"meta-{n}" for n in (1, 2, 3)), *(f"data-{n}" for n in range(1, 7)), "gateway"]
    with Machines(folder) as machines:
        for name in (*hosts, "operator"):
            machines.add(name)
        deployed = Deployment(machines, folder)
        deployed.init()
        for name in hosts:
            deployed.install(name)
        for name in reversed(hosts):
            deployed.boot(name)
        deployed.first_report = deployed.validate("--wait", "150s", accepted=True)
        yield deployed


def subjects(report, level):
    return {it["subject"]: it["found"] for it in report["findings"] if it["level"] == level}


def test_three_and_six_nodes_are_accepted_and_measured(deployment):
    report = deployment.first_report
    passed = subjects(report, "fine")
    assert passed["data nodes"] == "6 up, on 6 hosts, with TLS"
    assert passed["metadata nodes"].startswith("3 voters")
    assert {"KV blocks", "volumes", "grpc gateway gateway:7310", "s3 gateway gateway:8443"} <= set(
        passed
    )
    assert passed["site gateway data-6:7380"].startswith("it listens")
    assert sorted(node["host"] for node in report["nodes"]) == [f"data-{n}" for n in range(1, 7)]
    for node in report["nodes"]:
        assert min(node["put_bytes_per_s"], node["get_bytes_per_s"]) > 0
        assert node["get_p99_ms"] >= node["get_p50_ms"] > 0 < node["durable_put_p50_ms"]


@pytest.mark.full
def test_the_site_gateway_serves_once_the_cluster_is_a_site(deployment):
    deployment.holdfast("site", "init", "eu", "--gateway", "data-6:7380", "--deadline", "30s")
    report = deployment.validate("--wait", "150s", accepted=True)
    assert "it serves site eu" in subjects(report, "fine")["site gateway data-6:7380"]


def test_installed_secrets_are_for_the_daemons_user_alone(deployment):
    machine = deployment.machines["data-1"]
    owners = machine.run("sh", "-c", "cd /etc/holdfast; stat -c '%n %U %a' . secret *.key *.toml")
    assert owners.stdout.splitlines()[:2] == [". root 750", "secret holdfast 400"]
    assert {"datanode.key holdfast 400", "datanode.toml root 644"} <= set(owners.stdout.split("\n"))
    gateway = deployment.machines["gateway"]
    assert not gateway.path("/etc/holdfast/secret").exists()
    assert stat.S_IMODE(gateway.path("/etc/holdfast/gateway-grpc.key").stat().st_mode) == 0o400


def test_systemd_accepts_the_installed_units(deployment):
    assert shutil.which("systemd-analyze"), "install systemd"
    for name in ("meta-1", "data-6", "gateway"):
        machine = deployment.machines[name]
        done = machine.run("systemd-analyze", "verify", *machine.daemons)
        assert "holdfast" not in done.stdout + done.stderr


def test_installing_again_changes_nothing_and_other_hosts_files_are_refused(deployment):
    assert deployment.install("data-1").stdout == ""
    refused = deployment.install("data-1", status=2, files_of="data-2")
    assert "these files are for data-2, but this host was installed as data-1" in refused.stderr


def test_the_files_of_another_cluster_are_refused(deployment, tmp_path):
    run_with({}, "init", str(deployment.file), "--output", str(tmp_path / "other"))
    script = tmp_path / "other/hosts/data-1/install.sh"
    assert (
        "another cluster's CA" in deployment.machines["data-1"].run("sh", script, status=2).stderr
    )


@pytest.mark.full
def test_hosts_are_added_and_certificates_renewed_without_loss(deployment, tmp_path):
    key = tmp_path / "key"
    tenant = ("--tenant", "kept", "--key", f"file:{key}", "--deadline", "30s")
    deployment.holdfast("tenant", "create", "kept", "--key-file", key)
    deployment.holdfast("volume", "create", "files", *tenant)
    (tmp_path / "file").write_text(content := "kept\n" * 200_000)
    deployment.holdfast("cp", tmp_path / "file", "holdfast://files/file", *tenant)
    deployment.init("--renew")
    for name in ("meta-1", "data-1"):
        renewed = deployment.install(name).stdout
        assert "node.pem" in renewed and "systemctl restart" not in renewed
    added = deployment.machines.add("meta-4")
    deployment.machines.add("data-7")
    deployment.init(metanodes=f'{METANODES}, "{added.address}"', data_nodes=7)
    for name in ("meta-4", "data-7"):
        deployment.install(name)
        deployment.boot(name)
    for name in ("meta-1", "data-1"):
        # The settings of both now name the new member.
        assert "systemctl restart" in deployment.install(name).stdout
        (unit,) = deployment.machines[name].daemons
        deployment.machines[name].kill(unit)
        deployment.boot(name)
    passed = subjects(deployment.validate("--wait", "150s", accepted=True), "fine")
    assert passed["data nodes"].startswith("7 up") and passed["metadata nodes"][0] == "4"
    assert deployment.holdfast("cat", "holdfast://files/file", *tenant).stdout == content
    deployment.holdfast("volume", "delete", "files", "--force", "--yes", *tenant)
    deployment.holdfast("tenant", "delete", "kept", "--yes")


@pytest.mark.full
def test_a_node_on_a_slow_link_is_named_as_an_outlier(deployment):
    slow = deployment.machines["data-2"]
    limit = ("dev", "eth0", "root", "tbf", "rate", "16mbit", "burst", "64kb", "latency", "200ms")
    slow.run("tc", "qdisc", "add", *limit)
    try:
        report = deployment.validate("--reject-outliers", accepted=False)
    finally:
        slow.run("tc", "qdisc", "delete", *limit[:3])
    (node,) = (node for node in report["nodes"] if node["host"] == "data-2")
    assert node["outlier"] and node["get_bytes_per_s"] < 3e6
    assert "get throughput" in subjects(report, "problem")[f"data node {node['id']} (data-2:7400)"]


@pytest.mark.full
def test_an_interrupted_validation_leaves_nothing(deployment):
    operator = deployment.machines["operator"]
    command = ["holdfast", "validate", "--deadline", "30s", "--duration", "1h"]
    process = operator.start("validate", command, variables=deployment.variables)
    log = operator.folder / "validate.log"
    wait_for("measuring", lambda: "measuring" in log.read_text(), COMMAND_S)
    process.send_signal(signal.SIGTERM)
    assert process.wait(COMMAND_S) == 130, log.read_text()
    assert deployment.tenants() == []


@pytest.mark.full
def test_a_broken_cluster_is_rejected_with_each_cause(deployment):
    machines = deployment.machines
    machines["gateway"].kill("holdfast-gateway@grpc.service")
    token = machines["gateway"].path("/etc/holdfast/gateway-s3.token")
    token.write_text(f"{token.read_text()[:-9]}00000000\n")
    # This node still sends heartbeats, so only a call from a client can find the fault.
    machines["operator"].run("ip", "route", "add", "unreachable", machines["data-3"].address)
    inventory = deployment.output / "inventory.toml"
    inventory.write_text(inventory.read_text().replace("data-1:", "data-9:"))

    def problems_with_metadata_nodes_responding():
        """The deadline is short because the faults use it up, so an election can outlast it."""
        report = deployment.validate("--wait", "0", "--deadline", "5s", accepted=False)
        found = subjects(report, "problem")
        is_cut_short = "metadata nodes" in found or "got no response" in str(found)
        return not is_cut_short and found

    problems = wait_for("a whole validation", problems_with_metadata_nodes_responding, COMMAND_S)
    assert problems["data node data-9:7400"] == "has not joined"
    assert "grpc gateway gateway:7310" in problems
    assert "returned 5" in problems["s3 gateway gateway:8443"]
    assert [name for name in problems if name.endswith("(data-3:7400)")]
