"""Operates the console's links and buttons."""


def press(page, name):
    dialogs = page.get_by_role("dialog")
    (dialogs if dialogs.count() else page).get_by_role("button", name=name, exact=True).click()


def follow(page, name):
    page.get_by_role("link", name=name, exact=True).first.click()
