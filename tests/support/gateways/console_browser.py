"""Headless Chromium for the tests of the console."""

from contextlib import contextmanager

from playwright.sync_api import expect, sync_playwright

from ops.programs import find

WAIT_MS = 90_000
_FLAGS = (
    *("--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking"),
    *("--disable-component-update", "--disable-sync", "--no-proxy-server"),
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
)


@contextmanager
def chromium():
    expect.set_options(timeout=WAIT_MS)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=find("chromium"), args=_FLAGS)
        try:
            yield browser
        finally:
            browser.close()


@contextmanager
def console_page(browser, url, **options):
    """Yields a page in a new profile. At the end, no script may have failed, opened an alert,
    broken the content security policy or asked another origin for anything."""
    faults = []
    with browser.new_context(**options) as context:
        context.set_default_timeout(WAIT_MS)
        page = context.new_page()
        page.on("pageerror", faults.append)
        page.on("dialog", lambda dialog: (faults.append(dialog.message), dialog.dismiss()))
        page.on("request", lambda it: it.url.startswith(url) or faults.append(it.url))
        page.on(
            "console",
            lambda it: it.text.startswith("Failed to load resource") or faults.append(it.text),
        )
        page.goto(url)
        yield page
    assert faults == []


def log_in(page, key):
    page.get_by_label("Key or token").fill(key)
    page.keyboard.press("Enter")
    expect(page.get_by_role("button", name="Log out")).to_be_visible()
