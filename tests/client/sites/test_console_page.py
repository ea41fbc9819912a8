"""The console's page of sites, in headless Chromium."""

import pytest
from playwright.sync_api import expect

import holdfast
from tests.support.client.sites import LAYOUT
from tests.support.gateways.console_browser import chromium, console_page, log_in
from tests.support.gateways.console_user import admin_token
from tests.support.patience import PATIENT
from tests.support.sites.group import SiteGroup

pytestmark = [pytest.mark.process, pytest.mark.heavy]


def test_an_operator_sees_links_lag_and_policies(tmp_path):
    layouts = dict.fromkeys(("eu", "uk", "us"), holdfast.LocalLayout(**LAYOUT))
    layouts["eu"] = holdfast.LocalLayout(**LAYOUT, serve=["console"])
    with SiteGroup(layouts) as sites, sites.clusters["eu"].connect(timeouts=PATIENT) as client:
        eu = sites.clusters["eu"]
        client.volume("records", create=True).put("file", b"bytes")
        client.sharing("records").share("us")
        sites.cut("us")
        eu.admin.policies.set(eu.tenant, store=["region=eu", "region=uk"], replicas="region=uk")
        client.volume("later", create=True)
        url = f"http://{eu.gateway_address('console')}/"
        with chromium() as browser, console_page(browser, url) as page:
            log_in(page, admin_token(eu))
            page.get_by_role("link", name="Sites", exact=True).click()
            expect(page.get_by_role("table", name="links")).to_contain_text("Down")
            expect(page.get_by_text("Up to date")).to_have_count(2)
            expect(page.get_by_role("table", name="policies")).to_contain_text("Purging at us")
            page.screenshot(path=tmp_path / "sites.png", full_page=True)
