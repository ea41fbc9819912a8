"""The console in headless Chromium, used as operators and tenants use it."""

import re

import pytest
from playwright.sync_api import expect

import holdfast
from holdfast_kvstore.functions import BASELINE_PROPERTY, FUNCTION_PROPERTY, SOURCE_PROPERTY
from tests.support.client.cache_traffic import loop_over
from tests.support.gateways.console_browser import chromium, console_page, log_in
from tests.support.gateways.console_keyboard import follow, press
from tests.support.gateways.console_user import admin_token
from tests.support.monitored_cluster import repeating
from tests.support.patience import PATIENT

pytestmark = [pytest.mark.process, pytest.mark.heavy]
ISSUER = "https://issuer.invalid"
"""A role names it, and no token does, so it is never contacted."""
MARKUP = "<img src=x onerror=alert(1)>"
NAMES = (MARKUP, "\"'><svg onload=alert(1)>", "javascript:alert(1)", "#?&=%2f+ ü", "x" * 300)


@pytest.fixture(scope="module")
def local():
    layout = holdfast.LocalLayout(
        data_nodes=3,
        arena_mib=128,
        flash_mib=256,
        down_after_ms=10_000,
        serve="console,s3",
        issuers=[{"url": ISSUER}],
    )
    with holdfast.LocalCluster(layout) as running:
        yield running


@pytest.fixture(scope="module")
def cluster(local):
    with local.connect(timeouts=PATIENT) as opened:
        yield opened


@pytest.fixture(scope="module")
def browser():
    with chromium() as launched:
        yield launched


@pytest.fixture
def page(browser, local):
    with console_page(browser, f"http://{local.gateway_address('console')}/") as opened:
        yield opened


def test_a_new_tenant_gets_from_nothing_to_a_volume(page, local):
    page.get_by_label("Key or token").fill("hf_wrong")
    page.keyboard.press("Enter")
    expect(page.get_by_role("alert")).to_contain_text("API key is not known")
    log_in(page, admin_token(local))
    follow(page, "Tenants")
    press(page, "New tenant")
    page.keyboard.type("team/new\n")
    key = page.get_by_label("API key", exact=True).input_value()
    page.keyboard.press("Escape")
    follow(page, "team/new")
    press(page, "Edit quality of service")
    page.get_by_label("Bandwidth").fill("fast")
    press(page, "Save")
    expect(page.get_by_role("alert")).to_contain_text("is not a size")
    page.get_by_label("Bandwidth").fill("500 MiB/s")
    press(page, "Save")
    expect(page.get_by_role("main")).to_contain_text("500 MiB/s")
    press(page, "Log out")
    log_in(page, key)
    expect(page.get_by_role("navigation")).not_to_contain_text("Nodes")
    follow(page, "Volumes")
    expect(page.get_by_text("No volumes yet")).to_be_visible()
    press(page, "New volume")
    page.keyboard.type("first\n")
    follow(page, "first")
    page.reload()
    expect(page.get_by_text("No files here")).to_be_visible()


def test_hostile_names_stay_text_and_fit_a_narrow_window(page, local, cluster):
    volume, content = cluster.volume("hostile", create=True), b"<script>alert(1)</script>"
    for name in NAMES:
        volume.put(f"{name}/{name}", content, metadata={MARKUP: MARKUP})
    volume.put("photo\u202egpj.exe", content)
    cluster.keys.create(prefixes=[f"{MARKUP}/"], description=MARKUP)
    page.set_viewport_size({"width": 360, "height": 740})
    log_in(page, local.key)
    follow(page, "Volumes")
    follow(page, "hostile")
    expect(page.get_by_text("photo\\u202egpj.exe")).to_be_visible()
    for name in NAMES:
        follow(page, f"{name}/")
        press(page, name)
        expect(page.locator("pre")).to_have_text(content.decode())
        with page.expect_download() as download:
            press(page, "Download")
        assert download.value.path().read_bytes() == content
        press(page, "Close")
        assert page.evaluate("document.documentElement.scrollWidth") == 360
        follow(page, "hostile")
    for title in ("Access keys", "Audit log"):
        follow(page, title)
        expect(page.get_by_role("table")).to_contain_text(MARKUP)
        assert page.evaluate("document.documentElement.scrollWidth") == 360
    assert page.locator("main img").count() == 0


def test_live_pages_keep_the_keyboards_place(page, local, cluster):
    """The hit rate is the whole cluster's, so this comes before other tests that look blocks up."""
    for number in range(10):
        local.admin.create_tenant(f"many-{number}")
    space = cluster.space("model", block_bytes=1 << 16, create=True)
    blocks = space.allocate(1 << 16).blocks(indices=[0])
    space.put([b"key"], blocks)
    log_in(page, admin_token(local))
    with repeating(lambda: space.match([b"key", b"absent"]) and space.get([b"key"], blocks)):
        hit_rate = page.get_by_role("group", name="Hit rate")
        expect(hit_rate).to_contain_text("Of the preceding hour 50 %")
    hit_rate.press("ArrowLeft")
    expect(hit_rate.locator(".chart-head")).to_contain_text(re.compile(r"\d\d:\d\d:\d\d"))
    follow(page, "Tenants")
    expect(page.get_by_text("many-9")).to_be_visible()
    page.keyboard.type("/many-")
    local.admin.create_tenant("many-later")
    expect(page.get_by_text("many-later")).to_be_visible()
    page.keyboard.type("3")
    expect(page.locator("tbody tr")).to_have_text([re.compile("many-3")])


def test_the_cache_page_marks_todays_size_and_shows_a_model_as_text(page, local):
    key = local.admin.create_tenant("engines", 2 << 20).api_key
    page.set_viewport_size({"width": 360, "height": 740})
    log_in(page, key)
    follow(page, "KV cache")
    expect(page.get_by_text("No KV spaces")).to_be_visible()
    with holdfast.connect(local.address, tenant="engines", key=key, timeouts=PATIENT) as own:
        space = own.space("shard", block_bytes=4096, fingerprint=MARKUP, create=True)
        expect(page.get_by_text("Too few samples")).to_be_visible()
        loop_over(own, space, 2300, times=3)
    curve = page.get_by_role("group", name="Hit rate by cache size")
    expect(curve).to_contain_text("6 MiB, 1\u00d7 today's size")
    curve.press("ArrowRight")
    expect(curve).to_contain_text("1.2\u00d7 today's size")
    expect(page.get_by_role("group", name="Time from last use")).to_be_visible()
    expect(page.get_by_role("table", name="models")).to_contain_text(MARKUP)
    assert page.locator("main img").count() == 0
    assert page.evaluate("document.documentElement.scrollWidth") == 360
    press(page, "Log out")
    log_in(page, admin_token(local))
    follow(page, "KV cache")
    page.get_by_label("Tenant", exact=True).select_option("engines")
    expect(curve).to_contain_text("6 MiB, 1\u00d7 today's size")


def test_a_snapshot_is_taken_browsed_and_rolled_back_to(page, local, cluster):
    volume = cluster.volume("history", create=True)
    volume.put("old", b"1")
    log_in(page, local.key)
    follow(page, "Volumes")
    follow(page, "history")
    press(page, "Take snapshot")
    page.get_by_label("Name", exact=True).fill("before")
    page.keyboard.press("Enter")
    expect(page.get_by_role("link", name="before")).to_be_visible()
    volume.rename("old", "new")
    press(page, "Refresh")
    expect(page.get_by_role("table", name="files")).to_contain_text("new")
    page.get_by_label("Version").select_option("history@before")
    expect(page.get_by_role("table", name="files")).to_contain_text("old")
    press(page, "Roll back: before")
    press(page, "Roll back")
    expect(page.get_by_text("was rolled back")).to_be_visible()
    assert volume.exists("old")


def test_a_limited_key_is_shown_its_paths_and_is_logged_out_by_revocation(page, local, cluster):
    cluster.volume("shared", create=True).put("public/a", b"1")
    log_in(page, local.key)
    follow(page, "Access keys")
    press(page, "New key")
    page.get_by_label("Volumes").fill("shared")
    page.get_by_label("Path prefixes").fill("public/")
    press(page, "Create")
    token = page.get_by_label("Token", exact=True).input_value()
    key_id = page.get_by_label("S3 access key ID", exact=True).input_value()
    press(page, "Close")
    press(page, "Log out")
    log_in(page, token)
    follow(page, "shared")
    follow(page, "public/")
    expect(page.get_by_role("button", name="a", exact=True)).to_be_visible()
    follow(page, "Volumes")
    cluster.keys.revoke(key_id)
    expect(page.get_by_role("heading", name="Log in")).to_be_visible()


def test_failures_show_and_pass(page, local, cluster):
    cluster.volume("redundant", create=True)
    log_in(page, admin_token(local))
    expect(page.get_by_text("The cluster is healthy")).to_be_visible()
    local.data_nodes[2].kill()
    expect(page.get_by_text("(data-3) is down")).to_be_visible()
    expect(page.get_by_role("table", name="redundancies")).to_contain_text("Reduced")
    local.data_nodes[2].start()
    local.members[0].kill()
    expect(page.get_by_role("alert")).to_contain_text("Not updated since")
    follow(page, "Tenants")
    expect(page.get_by_text("The cluster does not respond")).to_be_visible()
    local.members[0].start()
    expect(page.get_by_role("table", name="tenants")).to_be_visible()
    follow(page, "Overview")
    expect(page.get_by_text("The cluster is healthy")).to_be_visible()


def test_a_rebuild_shows_its_progress_since_its_start(page, local):
    """A real rebuild of a test's few blocks ends between two refreshes, so this one is staged."""

    def rebuilding(route):
        cluster = route.fetch().json()
        now = cluster["activity"]["now"] | {"chunks_to_rebuild": 3000}
        cluster["activity"] |= {
            "now": now,
            "history": [
                now | {"time_ms": now["time_ms"] - 60_000 * minutes, "chunks_to_rebuild": chunks}
                for minutes, chunks in ((5, 90_000), (4, 0), (3, 1000), (2, 4000), (1, 3500))
            ],
        }
        route.fulfill(json=cluster)

    page.route("**/api/cluster?", rebuilding)
    log_in(page, admin_token(local))
    expect(page.get_by_text("3,000 chunks left, about 6 minutes")).to_be_visible()
    expect(page.get_by_role("progressbar", name="Rebuilding")).to_have_attribute("value", "0.25")
    page.unroute_all(behavior="wait")


def test_topics_show_their_lag_and_triggers_their_state(page, local, cluster):
    cluster.topic("shown", create=True).produce_many([holdfast.Record(b"")] * 1200)
    cluster.streams.commit_offsets(MARKUP, {("shown", 0): 89})
    cluster.topic("gone", create=True)
    cluster.triggers.create("nightly", topic="gone", schedule="0 3 * * *")
    cluster.delete_topic("gone")
    cluster.topic("jobs", create=True).produce_many([holdfast.Record(b"")] * 37)
    marks = {FUNCTION_PROPERTY: "work", SOURCE_PROPERTY: "jobs", BASELINE_PROPERTY: "jobs"}
    cluster.topic("fn.work", create=True, properties=marks)
    cluster.topic("fn.work.dead", create=True)
    cluster.topic("jobs").delete_records(0)
    log_in(page, local.key)
    follow(page, "Topics")
    follow(page, "shown")
    expect(page.get_by_role("row").filter(has_text=MARKUP)).to_contain_text("1,111")
    follow(page, "Functions")
    expect(page.get_by_role("row").filter(has_text="nightly")).to_contain_text("Stopped")
    expect(page.get_by_role("row").filter(has_text="Losing events")).to_contain_text("37")


def test_a_clone_is_reviewed_and_merged(page, local, cluster):
    origin = cluster.volume("reviewed", create=True)
    origin.batch.put({"lib/notes": b"one\n", "both": b"base\n"})
    clone = origin.clone("agent")
    clone.rename("lib", "src")
    clone.batch.put({"src/notes": f"{MARKUP}\n".encode(), "both": b"clone\n", MARKUP: b""})
    origin.put("both", b"origin\n")
    log_in(page, local.key)
    follow(page, "Volumes")
    follow(page, "agent")
    press(page, "Changes")
    expect(page.get_by_role("table")).to_contain_text("lib/ → src/")
    press(page, "src/notes")
    expect(page.locator("pre")).to_contain_text(f"-one\n+{MARKUP}\n")
    press(page, "Close")

    def merge(side):
        press(page, "Merge")
        page.get_by_label("If both have changed a path").select_option(side)
        page.get_by_role("dialog").get_by_role("button", name="Merge").click()

    merge("")
    expect(page.get_by_role("dialog")).to_contain_text("changed on both sides")
    press(page, "Close")
    clone.put("unseen", b"")
    merge("clone")
    expect(page.get_by_role("alert")).to_contain_text("review it again")
    press(page, "Cancel")
    press(page, "Refresh")
    expect(page.get_by_role("table")).to_contain_text("unseen")
    merge("clone")
    expect(page.get_by_text("No changes")).to_be_visible()
    assert origin.get("both") == b"clone\n" and origin.exists("src/notes")
    assert page.locator("main img").count() == 0


def choose(page, files):
    chosen = [{"name": name, "mimeType": "text/html", "buffer": it} for name, it in files.items()]
    page.get_by_role("dialog").get_by_label("Files").set_input_files(chosen)


def test_files_are_chosen_or_dropped_and_replaced_only_on_request(page, local, cluster):
    volume = cluster.volume("uploads", create=True, quota_bytes=1 << 20)
    volume.put("in #1/old", b"old")
    log_in(page, local.key)
    follow(page, "Volumes")
    follow(page, "uploads")
    follow(page, "in #1/")
    expect(page.get_by_role("button", name="old", exact=True)).to_be_visible()
    press(page, "Upload")
    refused = {"old": b"new", "..": b"", "large": bytes(9 << 20)}
    choose(page, refused | {name: name.encode() for name in NAMES})
    expect(page.get_by_text("Uploaded 5 of 8 files.")).to_be_visible()
    expect(page.get_by_role("row").filter(has_text="large")).to_contain_text("quota")
    assert volume.get("in #1/old") == b"old"
    press(page, "Replace old")
    expect(page.get_by_text("Uploaded 6 of 8 files.")).to_be_visible()
    assert page.locator("dialog img").count() == 0
    press(page, "Close")
    expect(page.get_by_role("table", name="files")).to_contain_text(MARKUP)
    assert [volume.get(f"in #1/{name}").decode() for name in (*NAMES, "old")] == [*NAMES, "new"]
    dropped = page.evaluate_handle("new DataTransfer()")
    dropped.evaluate("it => it.items.add(new File(['text'], 'dropped'))")
    page.get_by_role("table", name="files").dispatch_event("drop", {"dataTransfer": dropped})
    expect(page.get_by_text("Uploaded 1 of 1 file.")).to_be_visible()
    assert volume.get("in #1/dropped") == b"text"
    press(page, "Close")
    volume.snapshot("done")
    press(page, "Refresh")
    follow(page, "done")
    expect(page.get_by_text("read-only snapshot")).to_be_visible()
    expect(page.get_by_role("button", name="Upload", exact=True)).to_have_count(0)


def test_an_upload_shows_its_progress_and_ends_with_its_dialog(page, local, cluster):
    volume = cluster.volume("cancelled", create=True)
    log_in(page, local.key)
    follow(page, "Volumes")
    follow(page, "cancelled")
    press(page, "Upload")
    slow = {"offline": False, "latency": 0, "downloadThroughput": -1, "uploadThroughput": 100_000}
    network = page.context.new_cdp_session(page)
    network.send("Network.enable")
    network.send("Network.emulateNetworkConditions", slow)
    choose(page, {"slow": bytes(20 << 20), "next": b""})
    progress = page.get_by_role("progressbar", name="Upload of slow")
    expect(progress).to_have_attribute("value", re.compile(r"0\.\d+"))
    with page.expect_event("requestfailed"):
        press(page, "Close")
    expect(page.locator("#toast")).to_have_text(
        "The upload of slow was interrupted. If all of it had arrived, it is still stored. "
        "The upload of 1 file was cancelled."
    )
    assert volume.info().files == 0


CLOSE_AFTER_THE_LAST_BYTE = """(moment) => {
  const { send } = XMLHttpRequest.prototype;
  XMLHttpRequest.prototype.send = function (body) {
    const close = () => document.querySelector("dialog").close();
    if (moment === "sent") this.upload.addEventListener("load", close);
    else this.addEventListener("readystatechange", () => this.readyState === 4 && close());
    send.call(this, body);
  };
}"""


@pytest.mark.parametrize("moment", ["sent", "answered"])
def test_a_file_that_was_sent_completely_is_not_reported_as_cancelled(page, local, cluster, moment):
    volume = cluster.volume(moment, create=True)
    volume.put("file", b"old")
    log_in(page, local.key)
    follow(page, "Volumes")
    follow(page, moment)
    press(page, "Upload")
    page.evaluate(CLOSE_AFTER_THE_LAST_BYTE, moment)
    choose(page, {"file": bytes(12 << 20)})
    press(page, "Replace file")
    expect(page.locator("#toast")).to_have_text("file was uploaded.")
    assert volume.stat("file").size == 12 << 20


def test_buttons_appear_only_where_the_key_can_use_them(page, local, cluster):
    cluster.volume("partly", create=True).put("mine/a", b"")
    rules = ["list volume=partly", "write,manage topic=t", "write volume=partly prefix=mine/"]
    log_in(page, cluster.keys.create(rules=rules).token)
    follow(page, "partly")
    expect(page.get_by_role("link", name="mine/")).to_be_visible()
    expect(page.get_by_role("button", name=re.compile("Upload|Take snapshot"))).to_have_count(0)
    follow(page, "mine/")
    expect(page.get_by_role("button", name="Upload", exact=True)).to_be_visible()


def test_a_role_is_created_and_deleted(page, local, cluster):
    log_in(page, local.key)
    follow(page, "Roles")
    press(page, "New role")
    page.get_by_label("Name", exact=True).fill("trainer")
    page.get_by_label("Issuer").fill(ISSUER)
    page.get_by_label("Claims").fill(f"sub=team-*\nsub={MARKUP}")
    page.get_by_label("Volumes").fill("datasets")
    press(page, "Create")
    expect(page.get_by_role("table")).to_contain_text(f"sub: team-* or {MARKUP}")
    (role,) = cluster.roles.list()
    assert (role.audience, role.lifetime) == ("holdfast", 3600)
    assert role.rules == (holdfast.AccessRule.parse("read,list volume=datasets"),)
    press(page, "Delete trainer")
    press(page, "Delete")
    expect(page.get_by_text("No roles yet")).to_be_visible()


def test_a_snippet_is_copied_and_missing_gateways_are_explained(page, local, cluster):
    cluster.volume("zebra", create=True)
    cluster.volume("aardvark", create=True)
    page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    log_in(page, local.key)
    follow(page, "Connect")
    page.get_by_label("Volume", exact=True).select_option("zebra")
    expect(page.locator("pre").first).to_contain_text('Bucket="zebra"')
    press(page, "Copy the snippet for S3")
    expect(page.get_by_text("Copied")).to_be_visible()
    copied = page.evaluate("navigator.clipboard.readText()")
    assert copied == page.locator("pre").first.text_content()
    assert f'"http://{local.gateway_address("s3")}"' in copied
    expect(page.get_by_role("main")).to_contain_text("holdfast gateway kafka")
    expect(page.get_by_text("holdfast gateway iceberg")).to_contain_text("--s3-url")
    follow(page, "Tables")
    expect(page.get_by_text("No SQL gateway is running")).to_be_visible()
    page.evaluate("location.hash = '#/table?volume=zebra&namespace=a&name=b'")
    expect(page.get_by_role("heading", name="zebra.a.b")).to_be_visible()
    expect(page.get_by_text("No SQL gateway is running")).to_be_visible()
    error = {"code": "invalid_argument", "message": "one line\nand another"}
    page.route("**/api/tables?", lambda route: route.fulfill(status=400, json=error))
    follow(page, "Tables")
    expect(page.get_by_role("alert")).to_contain_text("One line and another.")
    press(page, "Log out")
    log_in(page, admin_token(local))
    follow(page, "Nodes")
    expect(page.get_by_role("table", name="gateways")).to_contain_text(local.gateway_address("s3"))


def test_the_audit_list_names_new_and_revoked_keys(page, local, cluster):
    key = cluster.keys.create(description="nightly backup")
    cluster.keys.revoke(key.id)
    cluster.keys.revoke(bare := cluster.keys.create().id)
    log_in(page, local.key)
    follow(page, "Audit log")
    for action in ("CreateAccessKey", "RevokeAccessKey"):
        row = page.get_by_role("row").filter(has_text=action).filter(has_text=key.id)
        expect(row).to_contain_text("nightly backup")
        row = page.get_by_role("row").filter(has_text=action).filter(has_text=bare)
        expect(row).to_be_visible()
        expect(row).not_to_contain_text("description=")
