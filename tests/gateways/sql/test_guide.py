"""The examples of the SQL guide and reference, with only the documented extras installed."""

import os
import re
import subprocess
import sys
import sysconfig
import venv
from importlib.metadata import distribution
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.support.source_files import ROOT

pytestmark = [pytest.mark.process, pytest.mark.full]
GUIDE = "".join((ROOT / f"docs/{folder}/sql.md").read_text() for folder in ("guides", "reference"))
INSTALLED = ["holdfast[tables,vectors]", "adbc-driver-flightsql"]
FURTHER_DATA = """
import subprocess, holdfast
cluster = holdfast.connect()
lake, key = cluster.volume("lake"), cluster.keys.create()
cluster.topic("clicks", create=True).produce(b'{"user": {"id": 7}}')
index = cluster.vector_index("lake", "docs", create=True, dimension=2, text_search={"text": "en"})
index.put(["a"], [[1, 0]], [{"lang": "en", "text": "E1234"}])
cluster.sql("CREATE TABLE lake.wiki.pages AS SELECT 'a' AS key, 'A' AS title")
lake.put("export.txt", "Report\\n\\ncity;amount\\nKöln;1,5\\n".encode("cp1252"))
for path in ("raw/clicks/1.parquet", "events/year=2026/1.parquet"):
    cluster.sql(f"COPY (SELECT 'no' AS country, now() AS at, 1 AS id) TO 'holdfast://lake/{path}'")
snapshot = cluster.sql('SELECT snapshot_id FROM lake.shop."sales$snapshots"')[0][0].as_py()

def run(statement):
    statement = statement.replace("8744736658442914487", str(snapshot))
    parameters = [[1.0, 0.0]] if "?," in statement else []
    if parameters:
        assert cluster.sql(statement, parameters).num_rows == 1
    else:
        subprocess.run(["holdfast", "sql", statement], check=True)
"""
AGES = "SELECT now() - TIMESTAMP '2026-01-01 00:00:00.000000001' AS age, [now()] AS times"


def needed_distributions(requirements):
    found, pending = {}, [Requirement(it) for it in requirements]
    while pending:
        wanted = pending.pop()
        name = canonicalize_name(wanted.name)
        extras = ({""} | wanted.extras) - found.setdefault(name, set())
        found[name] |= extras
        pending += (
            other
            for other in map(Requirement, distribution(name).requires or ())
            if any(not other.marker or other.marker.evaluate({"extra": it}) for it in extras)
        )
    return [distribution(it) for it in [*found, "holdfast-native"]]


def plain_environment(directory):
    """Returns the programs' folder of an environment that links to the needed packages."""
    venv.create(directory, symlinks=True)
    own = Path(sysconfig.get_path("purelib"))
    packages = directory / own.relative_to(sys.prefix)
    tops = {file.parts[0] for it in needed_distributions(INSTALLED) for file in it.files}
    for top in tops - {"..", "__pycache__"}:
        (packages / top).symlink_to(own / top)
    assert "pandas" not in tops
    program = directory / "bin/holdfast"
    program.write_text(f'#!/bin/sh\nexec {directory}/bin/python -m holdfast_cli "$@"\n')
    program.chmod(0o755)
    return program.parent


def test_the_examples_run(tmp_path):
    programs = plain_environment(tmp_path / "venv")
    variables = {"PATH": f"{programs}{os.pathsep}{os.defpath}", "HOME": str(tmp_path)}

    def run(*command, check=True):
        options = {"cwd": tmp_path, "env": variables, "timeout": 240, "stdout": subprocess.PIPE}
        return subprocess.run(command, text=True, check=check, **options).stdout

    blocks = re.findall(r"```(\w*)\n(.*?)```", GUIDE, re.DOTALL)
    first = blocks[0][1].replace("holdfast up ", "holdfast up --arena 32 --data data ")
    statements = [it.strip() for kind, text in blocks if kind == "sql" for it in text.split(";\n")]
    # The table is only seconds old.
    statements = [
        it.replace("1 hour", "1 millisecond").replace("2026-01-31", "2200-01-31")
        for it in statements
    ]
    statements += [AGES, f"COPY ({AGES}) TO 'holdfast://lake/ages.csv'"]
    script = FURTHER_DATA + "".join(text for kind, text in blocks if kind == "python")
    script = script.replace(
        '"grpc://127.0.0.1:7360"', '"grpc://" + cluster.gateways("sql")[0].address'
    )
    script += "".join(f"run({it!r})\n" for it in statements if it)
    try:
        assert re.search(r"Oslo\W+8", run("sh", "-ec", first))
        said = run(programs / "python", "-c", script)
    finally:
        run("holdfast", "down", check=False)
    assert "Köln" in said
    assert re.search(r"\d+ days, [\d:]+\.\d+", said)
