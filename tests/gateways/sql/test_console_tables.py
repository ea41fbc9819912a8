"""The console's pages of tables, which it reads through a SQL gateway."""

import re

import pytest
from playwright.sync_api import expect

from holdfast.local_cluster.waiting import wait_for
from tests.support.gateways.console_browser import chromium, console_page, log_in
from tests.support.gateways.console_keyboard import follow, press
from tests.support.gateways.console_user import User

MARKUP = "<img src=x onerror=alert(1)>"
NAME = f'"; {MARKUP}'


@pytest.fixture
def orders(sql, library, volume):
    """A table with two snapshots and hostile names, which a topic feeds."""
    table = f'''"shop.eu"."{NAME.replace('"', '""')}"'''
    sql(f'CREATE TABLE {table} (id BIGINT NOT NULL, "{MARKUP}" TEXT)')
    for values in ("(1, 'a'), (2, 'b')", "(3, 'c')"):
        sql(f"INSERT INTO {table} VALUES {values}")
    sql("CREATE TABLE shop.fed (id BIGINT)")
    library.topic(volume.name, create=True, table=f"{volume.name}.shop.fed")
    yield {"volume": volume.name, "namespace": "shop.eu", "name": NAME}
    library.delete_topic(volume.name)


def test_tables_are_listed_and_described(served, volume, orders):
    user = User(served, served.key)
    assert orders in user("GET tables")["tables"]
    table = user("GET table", **orders)
    assert [it["column_name"] for it in table["columns"]] == ["id", MARKUP]
    assert [(it["records"], it["is_current"]) for it in table["snapshots"]] == [
        (3, True),
        (2, False),
    ]
    assert table["topics"] == []
    assert user("POST query", statement=table["statement"])["row_count"] == 3
    fed = user("GET table", volume=volume.name, namespace="shop", name="fed")
    assert ([it["name"] for it in fed["topics"]], fed["snapshots"]) == ([volume.name], [])
    user("GET table", 404, **orders | {"name": "missing"})


def test_a_key_with_prefixes_sees_its_tables_without_a_refusal(served, sql, library, volume):
    for namespace in ("open", "secret", '"secret.eu"', "secrets"):
        sql(f"CREATE TABLE {namespace}.pay (id BIGINT)")
    for rules, namespaces in (
        (["read,list prefix=secret/ prefix=secret/eu/"], ["secret", "secret.eu"]),
        (["read,list prefix=secret/eu/ prefix=missing/ prefix=.git/"], ["secret.eu"]),
        (["read,list prefix=sec*"], ["secret", "secret.eu", "secrets"]),
        (["list", "read prefix=secrets/"], ["secrets"]),
        (["read", "list prefix=open/"], ["open"]),
        (["read prefix=secret/", "list prefix=secret/pay/"], []),
    ):
        key = library.keys.create(rules=[f"{it} volume={volume.name}" for it in rules])
        tables = User(served, key.token)("GET tables")["tables"]
        assert [it["namespace"] for it in tables] == namespaces, rules
    # Refusals are recorded in the background, so the test waits for a later one.
    User(served, key.token)("GET file", 403, volume=volume.name, path="last")

    def refused():
        return [it.path for it in library.audit.records(volume=volume.name, category="refusal")]

    wait_for("the last refusal", lambda: "last" in refused(), 120)
    assert refused() == ["last"]


@pytest.mark.heavy
def test_a_table_leads_to_its_query_and_its_topic(served, library, volume, orders):
    url = f"http://{served.gateway_address('console')}/"
    with chromium() as browser, console_page(browser, url) as page:
        log_in(page, library.keys.create(volumes=[volume.name], topics=[volume.name]).token)
        follow(page, "Tables")
        follow(page, NAME)
        expect(page.get_by_role("table", name="columns")).to_contain_text(MARKUP)
        expect(page.get_by_role("definition").first).to_have_text("3")
        press(page, "Query")
        expect(page.get_by_label("Statement")).to_contain_text("LIMIT 100")
        expect(page.get_by_role("status").filter(has_text="Running")).to_have_count(0)
        press(page, "Run")
        expect(page.get_by_text("3 rows in")).to_be_visible()
        assert page.locator("main img").count() == 0
        follow(page, "Tables")
        follow(page, "fed")
        follow(page, volume.name)
        expect(page.get_by_role("heading", name="Consumer groups")).to_be_visible()


@pytest.mark.heavy
def test_the_pages_of_a_topic_and_its_table_show_error_rows_as_text(served, volume, orders):
    def with_error_rows(route):
        reply = route.fetch().json()
        for topic in reply.get("topics") or [reply["info"]]:
            topic["table_progress"] |= {"error_rows": 2, "error_example": MARKUP}
        route.fulfill(json=reply)

    url = f"http://{served.gateway_address('console')}/"
    with chromium() as browser, console_page(browser, url) as page:
        page.route(re.compile(r"/api/(table|topic)\?"), with_error_rows)
        log_in(page, served.key)
        page.goto(f"{url}#/table?volume={volume.name}&namespace=shop&name=fed")
        advice = page.get_by_text(f"2 error rows, such as: {MARKUP}")
        expect(advice).to_contain_text(f"holdfast topic reparse {volume.name}")
        follow(page, volume.name)
        expect(page.get_by_role("heading", name="Consumer groups")).to_be_visible()
        expect(advice).to_be_visible()
        assert page.locator("main img").count() == 0
