"""Each GPU of a made-up server with eight of them gets its own NIC."""

from ipaddress import IPv4Address
from pathlib import Path

import pytest

import holdfast
from holdfast._rdma import port_chooser, topology
from holdfast._rdma.port_chooser import PortChooser, Route
from holdfast.rdma import check_ports, gpu_ports
from holdfast_cli.checks import check_gpu
from tests.support.made_up_sysfs import add_device

BUSES = (0x18, 0x1A, 0x38, 0x3A, 0x98, 0x9A, 0xB8, 0xBA)
"""Two GPUs share each switch. The simulated CUDA sees the second and the sixth."""
GPUS = [f"0000:{bus:02x}:00.0" for bus in BUSES]
FRONT_END = "mlx5_99"
"""It has the route to the nodes' first addresses, and the subnet 10.99.0.0/16."""


def below_switch(number, bus):
    root = BUSES[number] & 0xF0
    return f"pci0000:{root:02x}/0000:{root:02x}:01.0/0000:{root + 1:02x}:00.0/{bus}/0000:{bus}:00.0"


@pytest.fixture
def server(tmp_path, monkeypatch):
    """A function that adds NICs by name, each on the switch of the GPU with a given number."""
    names = []
    for number, bus in enumerate(BUSES):
        add_device(tmp_path, below_switch(number, f"{bus:02x}"), number // 4)
    add_device(tmp_path, "pci0000:00/0000:00:02.0/0000:05:00.0", 0, kind=0x0680)  # An NVSwitch.
    add_device(tmp_path, "pci0000:00/0000:00:03.0/0000:06:00.0", 0, FRONT_END)

    def ports(choice="", local=None):
        chosen = [it.partition(":")[0] for it in choice.split(",") if it]
        known = [it for it in (*names, FRONT_END) if it in chosen or not chosen]
        routed = [it for it in known if local and local.startswith(f"10.{it[5:]}.")]
        return [(name, 1, 3, b"") for name in routed or known]

    def add_nics(**switches):
        for name, number in switches.items():
            add_device(tmp_path, below_switch(number, f"{0xC0 + len(names):x}"), number // 4, name)
            names.append(name)

    def subnets(port):
        return [(IPv4Address(f"10.{port[0][5:]}.0.2"), 16)]

    monkeypatch.setattr(topology, "SYSFS", tmp_path)
    monkeypatch.setattr(port_chooser, "rdma_ports", ports)
    monkeypatch.setattr(port_chooser, "rdma_subnets", subnets)
    return add_nics


@pytest.fixture
def eight_nics(server):
    server(**{f"mlx5_{number}": number for number in range(8)})


def preferred(rdma_device=""):
    """Returns the numbers of the NICs that each GPU prefers."""
    tiers = (port_chooser.ranked_ports(rdma_device, gpu, topology.Topology()) for gpu in GPUS)
    return [[int(port[0][5:]) for port in each[0]] for each in tiers]


def chosen(chooser, subnet, local_subnet=None, *, is_standby=False):
    route = Route(f"10.{local_subnet or subnet}.0.2", f"10.{subnet}.0.1", is_standby)
    return [port[0] for port in chooser.ports_for(route)]


@pytest.mark.usefixtures("eight_nics")
def test_gpus_on_one_switch_divide_its_nics():
    assert preferred() == [[number] for number in range(8)]


def test_with_sixteen_nics_each_gpu_gets_two(server):
    server(**{f"mlx5_{number}": number // 2 for number in range(16)})
    assert preferred()[:3] == [[0, 2], [1, 3], [4, 6]]
    assert sorted(nic for nics in preferred() for nic in nics) == list(range(16))


def test_a_gpu_without_a_nic_on_its_switch_stays_on_its_numa_node(server):
    server(mlx5_0=0, mlx5_4=4, mlx5_5=4)
    assert preferred()[4:] == [[4], [5], [4], [5]]
    assert preferred()[:4] == [[0], [0], [0], [99]]


@pytest.mark.usefixtures("eight_nics")
def test_a_list_limits_the_choice_and_a_map_overrides_it():
    assert preferred("mlx5_0,mlx5_4") == [[0]] * 4 + [[4]] * 4
    mapped = preferred(f"0=mlx5_7; 0000{GPUS[5].upper()} = mlx5_1,mlx5_2;")
    assert (mapped[0], mapped[5], mapped[6]) == ([7], [1, 2], [7])


@pytest.mark.parametrize("text", ["0=", "a=mlx5_0", "0=mlx5_0,1=mlx5_1", "0=mlx5_0;0=mlx5_1"])
def test_a_wrong_map_is_refused(text):
    with pytest.raises(holdfast.InvalidArgument, match="rdma_device"):
        holdfast.rdma.all_ports_of(text)


@pytest.mark.usefixtures("eight_nics")
def test_a_connection_takes_a_port_in_the_subnet_of_the_nodes_address():
    chooser = PortChooser("", [GPUS[5]])
    assert [str(tier[0][0]) for tier in chooser.near_subnets()[:2]] == ["10.5.0.2", "10.4.0.2"]
    assert chosen(chooser, 5) == ["mlx5_5"]
    assert chosen(chooser, 2) == ["mlx5_2"], "there may be no path between rails"
    assert chosen(chooser, 200, 99) == [FRONT_END]


@pytest.mark.usefixtures("eight_nics")
def test_named_ports_are_used_through_routers_until_they_fail():
    chooser = PortChooser(",".join(f"mlx5_{number}" for number in range(8)), [GPUS[5]])
    assert chosen(chooser, 200, 99) == ["mlx5_5"]
    chooser.avoid(("mlx5_5", 1, 3, b""), Route("10.99.0.2", "10.200.0.1", False))
    assert (chosen(chooser, 200, 99), chosen(chooser, 201, 99)) == (["mlx5_4"], ["mlx5_5"])
    chooser.unfit = frozenset({"mlx5_5"})
    assert chosen(chooser, 201, 99) == ["mlx5_4"]


@pytest.mark.usefixtures("eight_nics", "cupy")
def test_doctor_prints_the_choice_of_each_visible_gpu(tmp_path):
    (tmp_path / "dev").mkdir()
    (tmp_path / "dev/nvidiactl").touch()
    assert [it.ports[0][0] for it in gpu_ports()] == ["mlx5_1", "mlx5_5"]
    found = [it.found for it in check_gpu(tmp_path, "5=mlx5_0;1=mlx5_1") if "prefers" in it.found]
    assert [it.partition(" prefers ")[::2] for it in found] == [
        ("0000:1a:00.0 (number 1 in a map) on NUMA node 0", "mlx5_1:1 (mapped, same PCIe switch)"),
        ("0000:9a:00.0 (number 5 in a map) on NUMA node 1", "mlx5_0:1 (mapped, other NUMA node)"),
    ]


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("1=mlx5_l", "no RDMA device named 'mlx5_l'"),
        ("8=mlx5_1", r"names GPU 8, but this host's GPUs are: 0 \(0000:18:00.0\), 1 "),
        ("0000:ff:00.0=mlx5_1", "names GPU 0000:ff:00.0, but"),
        ("1=mlx5_1;0000:1a:00.0=mlx5_1", "names GPU 0000:1a:00.0 twice"),
    ],
)
def test_doctor_refuses_a_map_that_does_not_fit_the_host(server, monkeypatch, text, cause):
    monkeypatch.setattr(
        "holdfast._rdma.port_map.rdma_devices", lambda choice="mlx5_1": choice.split(",")
    )
    check_ports("1=mlx5_1;0000:9a:00.0=mlx5_1")
    with pytest.raises(holdfast.InvalidArgument, match=cause):
        check_ports(text)


@pytest.mark.process
@pytest.mark.parametrize(("index", "policies"), [(0, {"prefer:0"}), (1, {"default", "prefer:1"})])
def test_staging_memory_is_on_the_gpus_numa_node(server, client, new_name, cupy, index, policies):
    """This machine may lack node 1, which must do no harm."""
    space = client.space(new_name(), block_bytes=4096, create=True)
    with holdfast.Gpu(index, staging_bytes=1 << 20) as gpu, cupy.cuda.Device(index):
        assert space.put([b"key"], gpu.register(cupy.empty(4096, "u1"), 4096).blocks()).all_kept
        rows = [line.split() for line in Path("/proc/self/numa_maps").read_text().splitlines()]
        found = {row[1] for row in rows if int(row[0], 16) in cupy.pinned}
    assert found and found <= policies
