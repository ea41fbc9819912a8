"""People sign on to the console through their issuer."""

import json
from types import SimpleNamespace

import pytest
from playwright.sync_api import expect

from tests.support.gateways.console_browser import chromium
from tests.support.gateways.console_user import User
from tests.support.gateways.processes import gateway_processes
from tests.support.security.issuer import CLIENT_ID, CLIENT_SECRET


@pytest.fixture(scope="module")
def console(trusting_cluster, issuers, tmp_path_factory):
    folder = tmp_path_factory.mktemp("console")
    (folder / "secret").write_text(CLIENT_SECRET)
    options = [f"--oidc-issuer={issuers[0].url}", f"--oidc-client-id={CLIENT_ID}"]
    options += [f"--oidc-client-secret=file:{folder}/secret", "--oidc-role=local/people"]
    with gateway_processes(trusting_cluster, folder, console=options) as gateways:
        yield gateways["console"]
    log = gateways["console"].log.read_text()
    assert not [it for it in (CLIENT_SECRET, *issuers[0].issued) if it[-20:] in log]


@pytest.fixture(autouse=True)
def _role(put_role):
    put_role("people", audience=CLIENT_ID, claims={"groups": "ml"})


@pytest.fixture
def user(console):
    return User(SimpleNamespace(gateway_address=lambda _: console.address))


def visit_issuer(user, issuer):
    """Returns what the page sends when it is back."""
    values = user("GET sign-on") | {"redirect_uri": f"http://{user.address}/"}
    begun = user("POST sign-on", **values)
    assert begun["verifier"] not in begun["url"]
    return values | issuer.authorize(begun["url"]) | {"verifier": begun["verifier"]}


def test_a_session_has_the_rights_of_its_role_and_ends_with_it(user, issuer, owner):
    response = user.send("POST", "/api/sign-on/finish", json.dumps(visit_issuer(user, issuer)))
    assert b"hfk_" not in response.body
    user.headers["Cookie"] = response.headers["Set-Cookie"].partition(";")[0]
    user.headers["X-Holdfast-CSRF"] = json.loads(response.body)["csrf_token"]
    assert "inside" in str(user("GET file", volume="lake", path="in/file"))
    user("GET file", 403, volume="lake", path="out/file")
    recorded = {(it.protocol, it.action) for it in owner.audit.records(subject="alice")}
    assert {("console", "AssumeRole"), ("console", "Open")} <= recorded
    owner.roles.delete("people")
    user("GET session", 401)


def test_a_code_works_once_and_only_for_who_began_the_sign_on(user, issuer):
    own, other = visit_issuer(user, issuer), visit_issuer(user, issuer)
    user("POST sign-on/finish", 403, {"Sec-Fetch-Site": "cross-site"}, **own)
    for name, cause in (("state", "not started in this tab"), ("code", "invalid_grant")):
        assert cause in user("POST sign-on/finish", 401, **own | {name: other[name]})["message"]
    user("POST sign-on/finish", **own)
    user("POST sign-on/finish", 401, **own)


@pytest.mark.parametrize(
    "claims",
    [
        {"nonce": "other"},
        {"aud": "holdfast"},
        {"azp": "a"},
        {"iss": "a"},
        {"exp": 1},
        {"groups": []},
    ],
)
def test_a_wrong_id_token_opens_no_session(user, issuer, monkeypatch, claims):
    monkeypatch.setattr(issuer, "id_claims", claims)
    response = user.send("POST", "/api/sign-on/finish", json.dumps(visit_issuer(user, issuer)))
    assert (response.status, response.headers["Set-Cookie"]) == (401, None)


def test_the_login_page_is_told_of_an_overage_of_groups(user, issuer, monkeypatch):
    monkeypatch.setattr(issuer, "id_claims", {"groups": None, "_claim_names": {"groups": "src1"}})
    refused = user("POST sign-on/finish", 401, **visit_issuer(user, issuer))
    assert "too many groups" in refused["message"]
    assert "app roles" in refused["message"]


@pytest.mark.heavy
def test_a_browser_comes_back_to_the_page_that_it_asked_for(console):
    with chromium() as browser, browser.new_context() as context:
        page = context.new_page()
        page.goto(f"{console.url}/?code=planted&state=planted#/keys")
        expect(page.get_by_role("main")).to_contain_text("not started in this tab")
        page.goto(f"{console.url}/#/keys")
        page.get_by_role("button", name="Continue with single sign-on").click()
        expect(page.get_by_role("main")).to_contain_text("role people for alice")
        assert page.url == f"{console.url}/#/keys"
