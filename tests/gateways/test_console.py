"""The console's server: who may see what, sessions, CSRF, and users' files."""

import itertools
import json
import re
import subprocess
import sys

import pytest

import holdfast
from holdfast.engines._identity.fingerprint import Fingerprint
from holdfast.local_cluster.waiting import wait_for
from holdfast_gateways.console.api import ROUTES
from holdfast_gateways.console.api.health import findings
from holdfast_gateways.console.browser import static_files
from holdfast_gateways.console.sessions import Role, Session, SessionLimits, Sessions
from holdfast_proto import meta_pb2 as pb
from tests.support.gateways.console_user import User, admin_token
from tests.support.metanode.certificates import make_certificate
from tests.support.monitored_cluster import scrape
from tests.support.patience import PATIENT
from tests.support.s3.clients import send

pytestmark = pytest.mark.process
_numbers = itertools.count()


@pytest.fixture
def operator(served):
    return User(served, admin_token(served))


@pytest.fixture
def tenant(served):
    return User(served, served.key)


@pytest.fixture
def volume(library):
    return library.volume(f"console-{next(_numbers)}", create=True)


def test_the_pages_load_nothing_from_elsewhere(served):
    for path, (_, body) in static_files().items():
        response = User(served).send("GET", path)
        assert response.body == body
        policy = response.headers["Content-Security-Policy"]
        assert "default-src 'none'" in policy and "frame-ancestors 'none'" in policy
        assert "unsafe" not in policy
        assert not re.search(rb"https?://(?!www\.w3\.org/2000/svg)|innerHTML", body), path
        for imported in re.findall(r'from "(\S+)";', body.decode()):
            assert re.sub(r"/pages/\.\./|/\./", "/", f"{path.rpartition('/')[0]}/{imported}") in (
                static_files()
            )
    for path in ("/../daemon.py", "/%2e%2e/daemon.py", "/pages", "/api/", "/api/login"):
        assert User(served).send("GET", path).status == 404


def test_a_login_needs_a_valid_key_and_never_takes_the_cluster_secret(served):
    stranger, secret = User(served), served.secret_path.read_text()
    assert secret.strip() not in stranger("POST login", 400, key=secret)["message"]
    for key in ("hf_wrong", "hfk_A_b", admin_token(served)[:-8] + "0" * 8):
        stranger("POST login", 401, key=key)
    stranger("POST login", 401, key=served.key, tenant="another")
    for body in (b"[]", b"\xff", b"[" * 60_000, b" " * 70_000, b'{"key": 1}'):
        assert stranger.send("POST", "/api/login", body).status == 400
    cookie = User(served, f" {served.key}\r\n").cookie
    assert "HttpOnly" in cookie and "SameSite=Strict" in cookie and served.key not in cookie


def test_every_route_needs_the_cookie_the_token_and_the_consoles_own_origin(served, tenant):
    other = User(served, served.key)
    for route in (*ROUTES, "POST logout"):
        tenant(route, 401, {"Cookie": None})
        tenant(route, 401, {"X-Holdfast-CSRF": None})
        tenant(route, 401, {"X-Holdfast-CSRF": other.headers["X-Holdfast-CSRF"]})
        tenant(route, 403, {"Origin": "http://127.0.0.1:1"})
        tenant(route, 403, {"Sec-Fetch-Site": "same-site"})
    tenant("POST login", 403, {"Origin": "null"}, key=served.key)
    tenant("POST login", 400, {"Content-Type": "text/plain"}, key=served.key)
    assert tenant("GET session", 200, {"Origin": f"http://{tenant.address}"})["role"] == "tenant"
    tenant("POST logout")
    tenant("GET session", 401)


def test_the_consoles_own_refusals_are_audited(served, operator):
    name = f"console-refused-{next(_numbers)}"
    user = User(served, served.admin.create_tenant(name).api_key)

    def is_audited():
        user("GET session", 403, {"Sec-Fetch-Site": "cross-site"})
        records = operator("GET audit", tenant=name, outcome="denied")["records"]
        return ("console", "GET session", "127.0.0.1", f"tenant:{name}") in [
            (it["protocol"], it["action"], it["address"], it["actor"]) for it in records
        ]

    wait_for("the audit record", is_audited, 60)


def test_a_login_with_something_that_is_no_key_is_audited(served):
    cursor = served.admin.audit.page(newest_first=True, limit=1).cursor

    def is_audited():  # The refusals of other tests may delay a record, and crowd out its action.
        for key in ("my password", "hf my password"):
            User(served)("POST login", 400, key=key)
        records = list(served.admin.audit.records(cursor=cursor))
        assert "my password" not in str(records)
        return any(it.action == "POST login" and "malformed" in it.detail for it in records)

    wait_for("the audit record", is_audited, 240)


def test_everyone_sees_only_what_is_theirs(served, operator, tenant, volume):
    name = f"console-{next(_numbers)}"
    other = User(served, operator("POST tenants/create", name=name)["api_key"])
    assert other("GET volumes") == []
    other("GET volume", 404, volume=volume.name)
    assert other("GET tenant", name=served.tenant)["tenant"]["name"] == name
    assert {it["tenant"] for it in other("GET audit")["records"]} == {name}
    assert served.tenant not in json.dumps(other("GET audit", tenant=name))
    for route in ("GET cluster", "GET tenants", "POST tenants/qos", "POST nodes/drain"):
        other(route, 403)
    for route in ("GET volumes", "GET file", "POST keys/create"):
        operator(route, 403)
    assert {name, served.tenant} <= {it["name"] for it in operator("GET tenants")}
    assert [node["state"] for node in operator("GET cluster")["nodes"]] == ["up"]


def test_the_cache_page_groups_a_tenants_own_spaces_by_model(served, operator):
    name = f"console-{next(_numbers)}"
    key = operator("POST tenants/create", name=name)["api_key"]
    spaces = [
        ("llama.l0-31.h0-3", {"weights": "ab" * 32, "heads": [0, 4, 8]}, "kv-llama (abababababab)"),
        ("llama.l0-31.h4-7", {"weights": "ab" * 32, "heads": [4, 8, 8]}, "kv-llama (abababababab)"),
        ("sglang.kv.l0-32", {"weights": "id:tuned-7"}, "tuned-7"),
        ("4096.Qwen/Qwen3", {"model": "Qwen/Qwen3", "weights": "cd" * 32}, "Qwen/Qwen3"),
        ("qwen3.tier", {"long": "x" * 2000, "weights": "ef" * 32}, "kv-qwen3"),
    ]
    expected = {"plain": "plain"}
    with holdfast.connect(served.address, tenant=name, key=key, timeouts=PATIENT) as cluster:
        cluster.space("plain", block_bytes=4096, create=True)
        for label, fields, model in spaces:
            fingerprint = Fingerprint(fields)
            space = fingerprint.space_name("kv", label)
            cluster.space(space, block_bytes=4096, fingerprint=fingerprint.text, create=True)
            expected[space] = model
    own = User(served, key)("GET cache", tenant=served.tenant)
    assert {it["name"]: it["model"] for it in own["spaces"]} == expected
    assert own["tenants"] == [own["report"]["tenant"]] == [name]
    assert operator("GET cache", tenant=name)["spaces"] == own["spaces"]
    assert name in operator("GET cache")["tenants"]
    operator("GET cache", 404, tenant="nobody")


def test_an_operator_sets_quotas_and_qos_with_units(served, operator):
    name = f"console-{next(_numbers)}"
    operator("POST tenants/create", name=name)
    operator("POST tenants/qos", name=name, weight="3", max_bandwidth="1.5 MiB/s", max_ops="")
    operator("POST tenants/quotas", name=name, quota_bytes="2GiB", limit_bytes="64 MiB")
    refused = operator("POST tenants/quotas", 400, name=name, limit_bytes="a lot")
    assert "is not a size" in refused["message"]
    operator("POST tenants/qos", 400, name=name, weight="-1")
    operator("POST tenants/qos", 400, name=name, weight="1", max_ops="9" * 30)
    (info,) = (it for it in served.admin.list_tenants() if it.name == name)
    assert (info.qos.weight, info.qos.max_bandwidth, info.qos.max_ops) == (3, 3 << 19, 0)
    assert (info.volumes.quota_bytes, info.limit_bytes) == (2 << 30, 64 << 20)
    (record,) = operator("GET audit", tenant=name, action="SetTenantQos")["records"]
    assert record["actor"].startswith("admin-token:")
    assert (record["protocol"], record["address"]) == ("console", "127.0.0.1")
    assert (record["gateway"], record["claimed_address"]) == ("127.0.0.1", "")


def test_a_key_with_further_rules_reads_the_audit_log(served, tenant, volume):
    tenant("POST keys/create", 400, actions="read", rules="audit")
    key = tenant("POST keys/create", actions="list", volumes=volume.name, rules="audit\n")
    assert [rule["actions"] for rule in key["rules"]] == [["list"], ["audit"]]
    limited = User(served, key["token"])
    assert [it["name"] for it in limited("GET volumes")] == [volume.name]
    assert limited("GET audit")["records"]


def test_a_wrong_role_is_explained(tenant):
    role = {"name": "r", "issuer": "https://issuer.invalid", "audience": "a", "lifetime": "1h"}
    for values, message in (
        ({"claims": "sub", "actions": "read"}, "NAME=PATTERN"),
        ({"claims": "sub=*"}, "at least one action"),
        ({"claims": "sub=*", "actions": "read"}, "issuer"),
    ):
        assert message in tenant("POST roles/create", 400, **role | values)["message"]
    tenant("POST roles/delete", 404, name="r")


def test_an_access_key_keeps_its_limits_and_its_session_ends_with_it(served, tenant, volume):
    for path in ("public/a", "private/b"):
        volume.put(path, b"text")
    scope = {"volumes": f"{volume.name}\r\n", "prefixes": "public/", "actions": "read\nlist"}
    tenant("POST keys/create", 400, **scope | {"actions": ""})
    key = tenant("POST keys/create", **scope, expires_in="1h")
    assert key["secret"] not in json.dumps(tenant("GET keys"))
    limited, second = User(served, key["token"]), User(served, key["token"])
    assert [it["name"] for it in limited("GET volumes")] == [volume.name]
    assert "entries" not in limited("GET volume", volume=volume.name)
    assert limited("GET file", volume=volume.name, path="public/a")["text"] == "text"
    limited("GET file", 403, volume=volume.name, path="private/b")
    limited("POST snapshots/create", 403, volume=volume.name, name="mine")
    limited("GET audit", 403)
    link = limited("POST file/link", volume=volume.name, path="public/a")["url"]
    tenant("POST keys/revoke", id=key["id"])
    assert limited.send("GET", f"/{link}").status == 401
    assert "session has ended" in limited("GET session", 401)["message"]
    second("GET session", 401)
    User(served)("POST login", 401, key=key["token"])


@pytest.mark.full
def test_sessions_end_with_a_rotated_api_key_and_an_expired_admin_token(served):
    name = f"console-{next(_numbers)}"
    tenant = User(served, served.admin.create_tenant(name).api_key)
    served.admin.rotate_key(name)
    served.admin.revoke_old_keys(name)
    tenant("GET tenant", 401)
    operator = User(served, admin_token(served, life_s=20))
    wait_for("the expiry", lambda: operator.send("GET", "/api/session").status == 401, 120)


def test_a_file_is_only_ever_a_download_or_text_within_json(served, tenant, volume):
    path, page = 'a/"><x\r\nSet-Cookie: ü;.html', b"<script>alert(1)</script>" * 100_000
    volume.put(path, page)
    shown = tenant("GET file", volume=volume.name, path=path)
    assert (shown["text"], shown["is_cut"]) == (page[: 64 << 10].decode(), True)
    link = "/" + tenant("POST file/link", volume=volume.name, path=path)["url"]
    assert User(served, served.key).send("GET", link).status == 404
    response = tenant.send("GET", link, headers={"X-Holdfast-CSRF": None})
    assert response.body == page
    assert response.headers["Content-Type"] == "application/octet-stream"
    assert re.fullmatch(
        r"attachment; filename\*=UTF-8''[\w%.-]+", response.headers["Content-Disposition"]
    )
    assert "sandbox" in response.headers["Content-Security-Policy"]
    assert response.headers["X-Content-Type-Options"] == "nosniff"
    assert tenant.send("GET", link).status == 404
    tenant("POST file/link", 409, volume=volume.name, path="a")
    for data, text in (
        ("é\r\n".encode("utf-8-sig"), "é\r\n"),
        ("é".encode("utf-16"), "é"),
        (b"\0", None),
    ):
        volume.put("saved", data)
        assert tenant("GET file", volume=volume.name, path="saved")["text"] == text


def test_listings_are_paged_and_snapshots_are_managed(served, tenant, volume):
    volume.batch.put({f"{number:03}": b"" for number in range(250)})
    tenant("POST snapshots/create", volume=volume.name, name="full")
    volume.delete("000")
    first = tenant("GET volume", volume=f"{volume.name}@full")
    rest = tenant("GET volume", volume=f"{volume.name}@full", token=first["next"])
    assert len({it["path"] for it in first["entries"] + rest["entries"]}) == 250
    tenant("POST snapshots/clone", volume=volume.name, name=f"{volume.name}-clone")
    tenant("POST snapshots/rollback", volume=volume.name, name="full")
    tenant("POST snapshots/delete", volume=volume.name, name="full")
    assert volume.exists("000") and not volume.snapshots()
    with served.connect(timeouts=PATIENT) as cluster:
        assert cluster.volume(f"{volume.name}-clone").info().files == 249


def test_the_command_serves_tls_and_metrics_without_a_credential(served, tmp_path):
    make_certificate(tmp_path)
    certificate = tmp_path / "tls.pem"
    command = [sys.executable, "-m", "holdfast", "gateway", "console", "--deadline", "60"]
    command += ["--address", served.address, "--listen", "127.0.0.1:0"]
    command += ["--tls-cert", certificate, "--tls-key", tmp_path / "tls.key"]
    with subprocess.Popen(
        [*command, "--metrics-listen", "127.0.0.1:0"], stderr=subprocess.PIPE
    ) as process:
        try:
            metrics, address = (json.loads(process.stderr.readline())["listen"] for _ in range(2))
            body, headers = json.dumps({"key": served.key}), {"Content-Type": "application/json"}
            reply = send("POST", f"https://{address}/api/login", body, headers, certificate)
            assert reply.headers["Set-Cookie"].endswith("; Secure")
            name = "holdfast_gateway_requests_total"
            wait_for("the count", lambda: scrape(metrics)(name, operation="POST login"), 120)
        finally:
            process.terminate()
        assert served.key.encode() not in process.stderr.read()
        assert process.wait(120) == 0


def test_sessions_are_bounded_in_time_and_number():
    now_s = 0
    sessions = Sessions(SessionLimits(10, 25, per_owner_max=3, total_max=5), lambda: now_s)

    def log_in(tenant):
        sessions.add(session := Session(Role.TENANT, tenant, "key"))
        return session

    quiet, flood = log_in("quiet"), [log_in("flood") for _ in range(10)]
    assert [bool(sessions.find(it.id)) for it in flood] == [False] * 7 + [True] * 3
    idle = [log_in(name) for name in "ab"]
    assert sum(bool(sessions.find(it.id)) for it in flood) == 2
    for now_s in (9, 18, 25):  # noqa: B007
        assert sessions.find(quiet.id)
        sessions.touch(quiet)
    assert not any(sessions.find(it.id) for it in idle)
    now_s = 26
    assert not sessions.find(quiet.id)


def test_health_puts_what_fails_requests_first():
    assert [it.severity for it in findings(pb.StatusReply())] == ["critical"]
    status = pb.StatusReply(leader_id=1, group_count=100)
    status.members.add(id=1, reachable=True)
    status.nodes.add(id=1, state=pb.NODE_STATE_UP)
    assert findings(status) == []
    status.nodes.add(id=2, host="b", state=pb.NODE_STATE_DOWN)
    status.survivals.add(redundancy="ec:4+2", failures=2, hosts=2, hosts_now=1)
    status.survivals.add(redundancy="mirror:2", failures=1, hosts=1, groups_lost=3)
    assert [(it.severity, it.problem) for it in findings(status)] == [
        ("critical", "Data with redundancy mirror:2 is unreadable in 3 of 100 groups."),
        ("warning", "Data node 2 (b) is down."),
        ("warning", "Fault tolerance is reduced for ec:4+2."),
    ]
