"""What `holdfast init` writes, keeps and refuses."""

import base64
import json
import stat
import tomllib
from datetime import timedelta

import pytest
from cryptography import x509

from holdfast import Context
from holdfast_cli.deploy import credentials
from holdfast_cli.exit_codes import ExitCode
from holdfast_kvstore.security.bearer import GATEWAY_TOKEN
from holdfast_kvstore.security.secret import Secret
from holdfast_kvstore.security.tls_files import is_signed_by
from tests.support.client.command_runner import run_with

METANODES = '[metanode]\nhosts = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]\n'
DATANODES = '[datanode]\nhosts = ["gpu[09-10]"]\narena_mib = "1GiB"\n'
GATEWAYS = '[gateway.grpc]\nhosts = ["edge"]\nnames = ["storage.example.com"]\n'
SECRET = (".key", ".token")
CLUSTER = METANODES + DATANODES + GATEWAYS


@pytest.fixture
def output(tmp_path):
    return tmp_path / "cluster"


@pytest.fixture
def init(tmp_path):
    def run(text=CLUSTER, *options, expect=ExitCode.OK):
        path = tmp_path / "cluster.toml"
        path.write_bytes(text if isinstance(text, bytes) else text.encode())
        return run_with({}, "init", str(path), *options, expect=expect).output

    return run


def contents(folder):
    files = (path for path in folder.rglob("*") if path.is_file())
    return {str(path.relative_to(folder)): path.read_bytes() for path in files}


def differences(before, after):
    return {name for name in before if before[name] != after.get(name)} - {"private/state.json"}


def config(output, host, role):
    return tomllib.loads((output / "hosts" / host / f"{role}.toml").read_text())


def test_each_host_gets_only_its_own_secrets_with_tight_modes(init, output):
    init()
    files = contents(output)

    def holders(name):
        return {
            n.split("/")[1] for n in files if n.startswith("hosts/") and files[name] in files[n]
        }

    assert holders("private/ca.key") == set()
    assert holders("private/secret") == {"10.0.0.1", "10.0.0.2", "10.0.0.3", "gpu09", "gpu10"}
    keys = [name for name in files if name.startswith("hosts/") and name.endswith(".key")]
    assert len(keys) == 6 and all(holders(name) == {name.split("/")[1]} for name in keys)
    for path in (output, *output.rglob("*")):
        assert stat.S_IMODE(path.stat().st_mode) == (0o700 if path.is_dir() else 0o600), path


def test_tokens_and_master_keys_go_only_to_the_hosts_that_use_them(init, output):
    data = f'{DATANODES}encrypt = true\nmetrics.listen = "0.0.0.0:9400"\n'
    init(f'{METANODES}{data}{GATEWAYS}[gateway.s3]\nhosts = ["s3"]')
    held = {
        host: {it.name for it in (output / "hosts" / host).iterdir() if it.suffix in SECRET}
        for host in ("10.0.0.1", "gpu09", "edge", "s3")
    }
    assert held == {
        "10.0.0.1": {"metanode.key"},
        "gpu09": {"datanode.key", "datanode-encryption.key", "metrics.token"},
        "edge": {"gateway-grpc.key"},
        "s3": {"gateway-s3.key", "gateway-s3.token"},
    }
    assert not (output / "hosts/s3/secret").exists()


def test_a_catalog_gets_its_extra_and_the_url_of_an_s3_gateway(init, output):
    cluster = f'{CLUSTER}[gateway.iceberg]\nhosts = ["b"]\n'
    assert "[gateway.s3], or the setting s3_url" in init(cluster, expect=ExitCode.USAGE)
    init(f'{cluster}[gateway.s3]\nhosts = ["a", "b"]')
    assert "--s3-url=https://b:7320" in (output / "hosts/b/gateway-iceberg.env").read_text()
    assert "EXTRAS=tables\n" in (output / "hosts/b/install.env").read_text()


def test_only_the_site_gateway_of_a_host_may_read_the_cluster_secret(init, output):
    init(f'{CLUSTER}[gateway.site]\nhosts = ["edge"]')
    files = contents(output / "hosts/edge")
    assert files["secret"] == (output / "private/secret").read_bytes()
    assert b"--secret=file:/etc/holdfast/secret " in files["gateway-site.env"]
    assert "gateway-site.key" not in files and b"--secret" not in files["gateway-grpc.env"]

    def hidden(unit):
        lines = files[f"systemd/holdfast-gateway@{unit}"].decode().splitlines()
        return [it.partition("=")[2] for it in lines if it.startswith("InaccessiblePaths=")]

    reset, *own = hidden("site.service.d/secret.conf")
    assert reset == ""
    assert " ".join(hidden(".service")) == " ".join(["-/etc/holdfast/secret", *own])


def test_a_gateway_token_is_kept_until_the_secret_is_rotated(init, output):
    cluster = f'{CLUSTER}[gateway.s3]\nhosts = ["s3"]'
    token, secret = output / "hosts/s3/gateway-s3.token", output / "private/secret"
    init(cluster)
    first, old = token.read_text(), secret.read_text()
    secret.write_text(f"{old}{'n' * 32}\n")
    init(cluster)
    assert token.read_text() == first
    secret.write_text(f"{'n' * 32}\n{old}")
    init(cluster)
    assert GATEWAY_TOKEN.verify(Secret(b"n" * 32), token.read_text().strip(), 0)


def test_a_gateways_certificate_covers_its_further_names(init, output):
    init()
    pem = (output / "hosts/edge/gateway-grpc.pem").read_bytes()
    extensions = x509.load_pem_x509_certificate(pem).extensions
    names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.DNSName) == ["edge", "storage.example.com"]


def test_a_host_overrides_the_settings_of_its_role(init, output):
    init(
        METANODES
        + """[datanode]
        arena_mib = 1024
        flash = {path = "/mnt/ssd/flash", size_mib = "1TiB", durable_percent = 50}
        hosts = ["a", {address = "fd00::1", port = 7401, flash.path = "/dev/nvme9n1"}]"""
    )
    second = config(output, "fd00__1", "datanode")
    assert (second["listen"], second["flash"]["durable_percent"]) == ("[fd00::1]:7401", 50)
    drop_in = "systemd/holdfast-datanode.service.d/storage.conf"
    assert "ReadWritePaths=/mnt/ssd\n" in (output / "hosts/a" / drop_in).read_text()
    assert "SupplementaryGroups=disk" in (output / "hosts/fd00__1" / drop_in).read_text()


def test_a_second_run_changes_nothing_and_a_new_data_node_only_the_inventory(init, output):
    init()
    before = contents(output)
    assert "\tchanged" not in init()
    assert contents(output) == before
    init(CLUSTER.replace("09-10", "09-14"))
    assert differences(before, contents(output)) == {"inventory.toml"}


def test_renewal_replaces_only_the_certificates(init, output):
    init()
    before = contents(output)
    init(CLUSTER, "--renew")
    certificates = {n for n in before if n.endswith(".pem") and not n.endswith("ca.pem")}
    assert differences(before, contents(output)) == certificates


def test_certificates_near_their_expiry_are_renewed(init, output, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(credentials, "_CERTIFICATE_LIFE", timedelta(days=60))
        init()
    before = contents(output)
    init()
    assert "hosts/gpu09/datanode.pem" in differences(before, contents(output))


def test_metadata_nodes_keep_their_ids_and_later_ones_join(init, output):
    init()
    first = config(output, "10.0.0.1", "metanode")
    init(CLUSTER.replace('["10.0.0.1",', '["10.0.0.9", "10.0.0.1",'))
    first["cluster"]["join"] = ["10.0.0.9:7300"]  # It asks there too if it loses its disk.
    assert config(output, "10.0.0.1", "metanode") == first
    added = config(output, "10.0.0.9", "metanode")
    assert added["member"]["id"] == 4 and "initial_members" not in added["cluster"]
    assert added["cluster"]["join"] == [f"10.0.0.{n}:7300" for n in (1, 2, 3)]


def test_a_replaced_metadata_host_must_say_whether_it_is_the_same_node(init, output):
    init()
    refused = init(CLUSTER.replace("10.0.0.2", "10.0.0.7"), expect=ExitCode.USAGE)
    assert "member.id = 2" in refused and "member.id = 4" in refused
    init(CLUSTER.replace('"10.0.0.2"', '{address = "10.0.0.7", member.id = 2}'))
    initial = config(output, "10.0.0.1", "metanode")["cluster"]["initial_members"]
    assert initial[1] == {"id": 2, "address": "10.0.0.7:7300"}
    init(CLUSTER.replace('"10.0.0.2"', '{address = "10.0.0.7", member.id = 4}'))
    init(CLUSTER.replace("10.0.0.2", "10.0.0.7"))
    replaced = config(output, "10.0.0.7", "metanode")
    assert replaced["member"]["id"] == 4 and "join" in replaced["cluster"]


def test_a_host_that_is_removed_and_listed_again_gets_the_same_files(init, output):
    init()
    before = contents(output)
    assert "gpu10\tnone\tdeleted" in init(CLUSTER.replace("09-10", "09-09"))
    assert not (output / "hosts/gpu10").exists()
    init()
    assert contents(output) == before


def test_edits_by_hand_are_never_lost(init, output):
    init()
    with (output / "context.toml").open("a") as file:
        file.write('tenant = "team-a"\n')
    init()
    context = Context.load(output / "context.toml")
    assert (context.tenant, context.ca_file) == ("team-a", str(output / "ca.pem"))
    with (output / "hosts/gpu09/datanode.toml").open("a") as file:
        file.write("# mine\n")
    before = contents(output)
    assert "gpu09/datanode.toml" in init(CLUSTER, "--renew", expect=ExitCode.USAGE)
    assert contents(output) == before


@pytest.mark.parametrize("name", ["ca.key", "ca.pem", "secret", "state.json"])
@pytest.mark.parametrize("damage", ["missing", "garbled"])
def test_a_lost_private_file_is_not_replaced(init, output, name, damage):
    init()
    path = output / "private" / name
    path.unlink() if damage == "missing" else path.write_text("?")
    before = contents(output)
    assert f"private/{name}" in init(expect=ExitCode.USAGE)
    assert contents(output) == before


def test_an_existing_ca_and_secret_are_adopted(init, output, tmp_path):
    init(CLUSTER, "--output", str(tmp_path / "old"))
    (output / "private").mkdir(parents=True)
    for name in ("ca.key", "ca.pem", "secret"):
        (tmp_path / "old/private" / name).rename(output / "private" / name)
    init()
    for name in ("hosts/gpu09/ca.pem", "hosts/gpu09/secret"):
        assert (output / name).read_bytes() == (tmp_path / "old" / name).read_bytes()


def test_a_new_ca_signs_while_both_are_trusted(init, output, tmp_path):
    init()
    init(CLUSTER, "--output", str(tmp_path / "new"))
    old, new = ((folder / "ca.pem").read_bytes() for folder in (output, tmp_path / "new"))
    (output / "private/ca.pem").write_bytes(new + old)
    (tmp_path / "new/private/ca.key").replace(output / "private/ca.key")
    init(CLUSTER, "--renew")
    assert (output / "hosts/gpu09/ca.pem").read_bytes() == new + old
    assert is_signed_by((output / "hosts/gpu09/datanode.pem").read_bytes(), new)


@pytest.mark.parametrize(
    "saved",
    [
        CLUSTER.replace("\n", "\r\n").encode("utf-8-sig"),
        CLUSTER.encode("utf-16"),
        CLUSTER.replace("\n", " \t# café\n\n").rstrip().encode(),
        CLUSTER.replace('"edge"', "' Edge. ',").replace("gpu", "GPU").encode(),
    ],
    ids=["bom-crlf", "utf-16", "comments", "spelling"],
)
def test_a_file_as_people_save_it_reads_like_a_clean_one(init, output, saved):
    init()
    before = contents(output)
    init(saved)
    assert contents(output) == before


@pytest.mark.parametrize(
    ("right", "wrong", "message"),
    [
        ("[datanode]", "[datanodes]", "did you mean datanode?"),
        (DATANODES, "", "section [datanode] is missing"),
        ("[metanode]", "[[metanode]]", "in single brackets"),
        (', "10.0.0.3"', "", "has 2 hosts, a new cluster needs 1, 3 or 5"),
        ("10.0.0.3", "10.0.0.1", "[metanode] host 10.0.0.1 is listed twice"),
        ("10.0.0.3", "10.0.0.300", "'10.0.0.300' is not a host name or an IP address"),
        ("10.0.0.3", "10.0.0.3:7300", "set `port` instead"),
        ("10.0.0.3", "localhost", "loopback"),
        ("10.0.0.3", "0.0.0.0", "not an address that other machines can connect to"),
        ("edge", "a, b", "each host in quotes of its own"),
        ("edge", "../edge", "is not a host name"),
        ('["edge"]', '"edge"', "[gateway.grpc]: hosts must list"),
        ('["edge"]', '["gpu09"]\nport = 7400', "both use port 7400"),
        ("09-10", "10-09", "the range 'gpu[10-09]'"),
        ('arena_mib = "1GiB"', "", "[datanode] host gpu09: arena_mib is missing"),
        ("1GiB", "1GB", "did you mean 1GiB?"),
        ("arena_mib", "arena", "arena is not a known setting"),
        ('"1GiB"', '1024\nflash.path = "ssd"', "flash.path is 'ssd', it must be an absolute path"),
        ('"1GiB"', '1024\nsecret = "hunter2"', "secret is set by `holdfast init`"),
        ('"1GiB"', "\u201c1GiB\u201d", "line 5"),
        (GATEWAYS, '[gateway.site]\nhosts = ["a", "b"]', "a site has one gateway"),
        ("gateway.grpc", "gateway.nfs", "'nfs' is not a known gateway"),
        (
            "names =",
            "max_call = 1\nnames =",
            "max_call is not an option of `holdfast gateway grpc`",
        ),
        ("names =", "check = true\nnames =", "exit instead of serving"),
        ("names =", "max_calls = 0\nnames =", "--max-calls"),
        (GATEWAYS, "[kubernetes]", "[kubernetes] must be the only section"),
    ],
)
def test_a_mistake_is_named_and_nothing_is_written(init, output, right, wrong, message):
    refused = init(CLUSTER.replace(right, wrong), expect=ExitCode.USAGE)
    assert message in refused and "cluster.toml" in refused and "hunter2" not in refused
    assert not output.exists()


def test_a_folder_with_other_files_is_left_alone(init, output):
    output.mkdir()
    (output / "notes").touch()
    assert "is not empty" in init(expect=ExitCode.USAGE)


def test_kubernetes_secrets_hold_no_ca_key_and_client_gateways_no_cluster_secret(init, output):
    init('[kubernetes]\nrelease = "hf"')
    held = {
        item["metadata"]["name"]: set(map(base64.b64decode, item["data"].values()))
        for item in json.loads((output / "secrets.json").read_text())["items"]
    }
    secret, ca_key = ((output / "private" / name).read_bytes() for name in ("secret", "ca.key"))
    holders = {"hf-metanode", "hf-datanode", "hf-operator", "hf-gateway-site"}
    assert {n for n in held if secret in held[n]} == holders
    assert not any(ca_key in values for values in held.values())
    assert "unchanged" in init('[kubernetes]\nrelease = "hf"')
