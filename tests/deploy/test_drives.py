"""Hosts with a data node for each drive: what `holdfast init` writes and `doctor` reports."""

import json
import tomllib

import pytest

from holdfast.errors import ConfigInvalid
from holdfast_cli.checks.data_nodes import check_data_nodes
from holdfast_cli.exit_codes import ExitCode
from holdfast_datanode.config import load_config
from tests.support.client.command_runner import run_with
from tests.support.datanode.sysfs import Sysfs

CLUSTER = """
[metanode]
hosts = ["meta"]
[datanode]
hosts = ["gpu[1-2]"]
arena_mib = "{arena}"
flash.size_mib = 64
{more}
"""
THREE = 'drives = ["/mnt/[0-2]/flash"]\n'
STEMS = ("datanode", "datanode-1", "datanode-2")


@pytest.fixture
def host(tmp_path):
    return tmp_path / "cluster/hosts/gpu1"


@pytest.fixture
def init(tmp_path):
    def run(more=THREE, arena="1GiB", expect=ExitCode.OK):
        (tmp_path / "cluster.toml").write_text(CLUSTER.format(more=more, arena=arena))
        done = run_with({}, "init", str(tmp_path / "cluster.toml"), expect=expect)
        return " ".join(done.output.split())

    return run


def nodes(host):
    return {file.stem: load_config(file) for file in host.glob("datanode*.toml")}


def test_each_drive_gets_a_node_in_the_failure_domain_of_its_host(init, host):
    init(f'{THREE}metrics.listen = "0.0.0.0:9400"\nrails = ["10.1.0.1:7500"]\nencrypt = true')
    found, installer = nodes(host), (host / "install.env").read_text()
    assert set(found) == set(STEMS)
    for number, stem in enumerate(STEMS):
        node, unit = found[stem], f"holdfast-{stem}.service"
        assert (node.host, node.arena_mib) == ("gpu1", 336)
        assert (node.listen, node.advertise) == (f"0.0.0.0:740{number}", f"gpu1:740{number}")
        assert node.metrics.listen == f"0.0.0.0:940{number}"
        assert node.rails == (f"10.1.0.1:750{number}",)
        assert str(node.data_directory) == f"/var/lib/holdfast/{stem}"
        assert str(node.unix_path) == f"/run/holdfast/{stem}.sock"
        assert str(node.flash.path) == f"/mnt/{number}/flash"
        assert node.flash.host_drives == tuple(found[it].flash.path for it in STEMS)
        assert node.tls.key.exists() and node.encryption.key_file.exists()
        assert f"--config /etc/holdfast/{stem}.toml\n" in (host / "systemd" / unit).read_text()
        drop_in = (host / f"systemd/{unit}.d/storage.conf").read_text()
        assert f"RequiresMountsFor=/mnt/{number}\n" in drop_in and "Preserve=yes" in drop_in
        assert unit in installer.partition("UNITS=")[2].splitlines()[0]
    inventory = tomllib.loads((host.parents[1] / "inventory.toml").read_text())
    assert inventory["datanodes"] == [f"gpu{host}:740{n}" for host in (1, 2) for n in range(3)]


def test_a_drive_keeps_its_node_when_the_list_changes(init, host):
    def identities():
        return {
            it.flash.path.parent.name: (it.data_directory.name, it.advertise)
            for it in nodes(host).values()
        }

    init('flash.path = "/mnt/0/flash"')
    single, certificate = identities(), (host / "datanode.pem").read_bytes()
    assert nodes(host)["datanode"].arena_mib == 1024
    init('drives = ["/mnt/1/flash", "/mnt/2/flash", "/mnt/0/flash"]')
    three = identities()
    assert three == single | {"1": ("datanode-1", "gpu1:7401"), "2": ("datanode-2", "gpu1:7402")}
    init('drives = ["/mnt/new/flash", "/mnt/2/flash"]')
    assert identities() == {"2": three["2"], "new": ("datanode-3", "gpu1:7403")}
    assert (host / "datanode.pem").read_bytes() == certificate


def test_a_host_with_several_nodes_cannot_go_back_to_one_with_another_drive(init):
    init()
    assert "drives = " in init('flash.path = "/mnt/1/flash"', expect=ExitCode.USAGE)
    init('flash.path = "/mnt/0/flash"')


def test_a_node_keeps_its_drive_although_its_file_was_deleted(init, host):
    init('flash.path = "/mnt/2/flash"')
    (host / "datanode.toml").unlink()
    init()
    assert str(nodes(host)["datanode"].flash.path) == "/mnt/2/flash"


def test_a_node_keeps_the_drive_that_it_had_last(init, host):
    init('drives = ["/mnt/old/flash"]')
    init('flash.path = "/mnt/2/flash"')
    init()
    assert set(nodes(host)) == set(STEMS)
    assert str(nodes(host)["datanode"].flash.path) == "/mnt/2/flash"


def test_a_folder_without_recorded_drives_needs_the_file_of_the_node(init, host):
    init('flash.path = "/mnt/2/flash"')
    state_file, file = host.parents[1] / "private/state.json", host / "datanode.toml"
    state, content = json.loads(state_file.read_text()), file.read_bytes()
    state_file.write_text(json.dumps({key: state[key] for key in state.keys() - {"drives"}}))
    file.unlink()
    assert "once with its flash.path" in init(expect=ExitCode.USAGE)
    file.write_bytes(content)
    init()
    assert str(nodes(host)["datanode"].flash.path) == "/mnt/2/flash"


def test_a_drive_is_renamed_in_the_state_file(init, host):
    init('drives = ["/mnt/0/flash", " /mnt/1/flash\t"]')
    state_file = host.parents[1] / "private/state.json"
    state_file.write_text(state_file.read_text().replace("/mnt/1/", "/mnt/new/"))
    init('drives = ["/mnt/0/flash", "/mnt/new/flash"]')
    assert str(nodes(host)["datanode-1"].flash.path) == "/mnt/new/flash"


@pytest.mark.parametrize(
    ("more", "message"),
    [
        ("drives = []", "drives must list 1 to 64"),
        ('drives = ["/mnt/[0-64]/flash"]', "drives must list 1 to 64"),
        ('drives = "/dev/nvme0n1"', "drives must be a list"),
        ('drives = ["/a/flash", "/a//flash"]', "lists /a/flash twice"),
        ('drives = ["/a/flash", "b c"]', "must be an absolute path"),
        ('drives = ["/dev/nvme0n1,/dev/nvme1n1"]', "each drive in quotes of its own"),
        ('drives = ["/dev/nvme0n1,"]', "each drive in quotes of its own"),
        ('drives = ["/dev/sd[b-e]"]', "one range of numbers"),
        ('drives = ["/mnt/a/"]', 'such as "/mnt/a/flash"'),
        ('drives = ["/a/flash", "/a/../a/flash"]', "must be an absolute path"),
        ('drives = ["/a/flash", "//a/flash"]', "must be an absolute path"),
        (f'{THREE}listen = "0.0.0.0:8000"\nmetrics.listen = "0.0.0.0:8001"', "both use port 8001"),
        (f'{THREE}flash.path = "/a"', "set only one of the two"),
        (f"{THREE}extent_mib = 0", "extent_mib"),
        ('drives = ["/mnt/[0-4]/flash"]\nextent_mib = 256', "it must be at least 1280"),
        (f"{THREE}port = 65534", "leaves no room"),
        (f'{THREE}metrics.listen = "9400"', "metrics.listen"),
        (f'{THREE}port = 7309\n[gateway.grpc]\nhosts = ["gpu2"]', "both use port 7310"),
        (f'{THREE}metrics.listen = "0.0.0.0:7402"', "both use port 7402"),
    ],
)
def test_mistakes_are_named_and_nothing_is_written(init, host, more, message):
    assert message in init(more, expect=ExitCode.USAGE)
    assert not host.exists()


@pytest.fixture
def sysfs(tmp_path):
    tree = Sysfs(tmp_path / "sys")
    tree.write("proc/meminfo", "MemTotal: 8388608 kB")
    for number, numa_node in enumerate((0, 1, 1)):
        tree.drive(number, numa_node)
    return tree


@pytest.fixture
def doctor(host, sysfs):
    def run():
        found = check_data_nodes(host, sysfs.topology, sysfs.root / "proc")
        return [f"{it.level.value}: {it.found}" for it in found]

    return run


def test_doctor_accepts_what_init_writes_and_ignores_files_left_behind(init, doctor, host):
    assert doctor() == []
    init()
    (host / "datanode-7.toml").write_bytes((host / "datanode.toml").read_bytes())
    assert doctor() == ["fine: 3 on this host, within its memory and cores"]
    (host / "install.env").unlink()
    assert "problem: datanode, datanode-7 have the same flash, /mnt/0/flash" in doctor()
    (host / "datanode-7.toml").write_text("[")
    assert doctor()[0].startswith("note: could not be checked")


def test_doctor_reports_overcommitted_memory_and_cores(init, doctor):
    init(arena="9GiB")
    assert doctor() == ["problem: their arenas take 9.0 GiB of 8.0 GiB of memory"]
    init(arena="7.5GiB")
    assert doctor() == [
        "note: the arenas for the drives of NUMA node 1 take 5.0 GiB, but it has 4.0 GiB"
    ]
    init(f"{THREE}serving.reactors = 5")
    assert doctor() == [f"note: {it}: 5 reactors share 4 of the cores" for it in STEMS[1:]]


def test_doctor_reports_a_shared_drive(init, doctor, sysfs):
    sysfs.drive(3, 0, "/a/flash")
    sysfs.drive(3, 0, "/b/flash")
    init('drives = ["/a/flash", "/b/flash"]')
    assert doctor() == ["note: datanode, datanode-1 share the drive nvme3n1"]


def test_doctor_reports_a_missing_device_and_checks_the_other_nodes(init, doctor, host):
    init('drives = ["/dev/holdfast-absent", "/mnt/[1-2]/flash"]', arena="15GiB")
    expected = [
        "problem: the drive of datanode, /dev/holdfast-absent, does not exist",
        "problem: their arenas take 10.0 GiB of 8.0 GiB of memory",
    ]
    assert doctor() == expected
    file = host / "datanode.toml"
    file.write_text(file.read_text().replace("size_mib = 64", ""))
    assert doctor() == expected
    with pytest.raises(ConfigInvalid, match="/dev/holdfast-absent, but there is no such device"):
        load_config(file)


def test_doctor_reports_a_node_off_its_drives_numa_node(init, doctor, sysfs, host):
    init()
    sysfs.write(
        "proc/77/cmdline", f"python\0-m\0holdfast_datanode\0--config\0{host}/datanode-2.toml\0"
    )
    sysfs.write("proc/77/status", "Name:\tpython\nCpus_allowed_list:\t6-7,14-15")
    assert doctor()[0].startswith("fine")
    sysfs.write("proc/77/status", "Name:\tpython\nCpus_allowed_list:\t0-1")
    assert doctor() == ["note: datanode-2 runs on cores outside its drive's NUMA node 1"]
    init('flash.path = "/mnt/0/flash"')
    assert doctor() == ["note: datanode runs on cores outside its drive's NUMA node 0"]


def test_the_command_checks_the_nodes_of_a_folder(init, host):
    init(arena="15TiB")
    done = run_with({}, "doctor", "--json", "--node-configs", str(host), expect=ExitCode.UNHEALTHY)
    problems = [it for it in json.loads(done.stdout) if it["level"] == "problem"]
    assert "data nodes" in [it["subject"] for it in problems]


def test_the_command_says_that_a_folder_has_no_nodes(host):
    done = run_with({}, "doctor", "--json", "--node-configs", str(host), expect=None)
    found = [it["found"] for it in json.loads(done.stdout) if it["subject"] == "data nodes"]
    assert found == [f"{host} has no datanode*.toml"]
