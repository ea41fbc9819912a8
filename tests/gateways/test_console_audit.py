"""The console's audit page: its settings, its filter by path, and the query page's statements."""

import pytest
from playwright.sync_api import expect

import holdfast
from tests.support.gateways.console_browser import chromium, console_page, log_in
from tests.support.gateways.console_keyboard import follow, press
from tests.support.gateways.console_user import User
from tests.support.patience import PATIENT
from tests.support.sql.serving import running_gateway


@pytest.fixture
def key(served, request):
    return served.admin.create_tenant(request.node.name).api_key


def put_files(served, name, key):
    with holdfast.connect(served.address, tenant=name, key=key, timeouts=PATIENT) as cluster:
        cluster.volume("v", create=True).batch.put({"hr/pay": b"", "public/news": b""})
        return cluster.keys.create(actions=["audit"]).token


def test_a_tenant_changes_its_settings_and_filters_by_path(served, key, request):
    user, chosen = User(served, key), {"default_level": "writes", "statements": "on"}
    user("POST audit/settings", **chosen)
    assert user("GET audit/settings") == {"default_level": "writes", "statements": True}
    user("POST audit/settings", 400, default_level="some", statements="on")
    User(served, put_files(served, request.node.name, key))("POST audit/settings", 403, **chosen)
    assert [it["path"] for it in user("GET audit", prefix="hr/")["records"]] == ["hr/pay"]
    with running_gateway(served):
        user("POST query", statement="SELECT 42")
    assert [it["detail"] for it in user("GET audit", category="query")["records"]] == ["SELECT 42"]


@pytest.mark.heavy
def test_the_page_has_the_settings_and_the_filter(served, key, request):
    url = f"http://{served.gateway_address('console')}/"
    with chromium() as browser, console_page(browser, url) as page:
        log_in(page, key)
        follow(page, "Audit log")
        press(page, "Settings")
        page.get_by_label("New volumes and topics record").select_option("writes")
        press(page, "Save")
        expect(page.get_by_role("table")).to_contain_text("SetAuditSettings")
        put_files(served, request.node.name, key)
        page.get_by_label("Path starts with").fill("hr/")
        press(page, "Filter")
        expect(page.get_by_role("table")).to_contain_text("v/hr/pay")
        expect(page.get_by_role("table")).not_to_contain_text("public/news")
