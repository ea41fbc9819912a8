"""Each row of the threat model names a test that exists."""

import re

from tests.support.source_files import ROOT


def test_every_threat_names_its_tests():
    page = (ROOT / "docs/operations/security.md").read_text()
    table = page.partition("## Threat model")[2].partition("\n#")[0]
    _, _, *rows = (line for line in table.splitlines() if line.startswith("|"))
    assert rows
    for row in rows:
        tests = re.findall(r"\[`(\w+)`\]\(\.\./\.\./([^)]+)\)", row.split("|")[-2])
        assert tests, row
        for name, path in tests:
            assert re.search(rf"^(def|fn) {name}\(", (ROOT / path).read_text(), re.MULTILINE), name
