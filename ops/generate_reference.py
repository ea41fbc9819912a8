"""Writes the tables of the configuration and metrics references from their declarations.

    python ops/generate_reference.py

A line such as `<!-- generated: datanode settings from flash.path -->` precedes each table. The
table lists the declarations in their order, from that name up to the first name of another table.
`make fix` runs this script, and a test in tests/repository fails if a page is out of date.
"""

from __future__ import annotations

import ast
import inspect
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import pairwise
from pathlib import Path
from types import UnionType
from typing import get_args

from pydantic import BaseModel
from pydantic.fields import FieldInfo

from holdfast.local_cluster.gateway_kinds import GATEWAYS
from holdfast_datanode import metrics as datanode_metrics
from holdfast_datanode.config import DataNodeConfig
from holdfast_gateways.runtime import metrics as gateway_metrics
from holdfast_kvstore.runtime.metrics import Metric
from holdfast_metanode import metrics as metanode_metrics
from holdfast_metanode.config import MetanodeConfig

REFERENCE = Path(__file__).resolve().parents[1] / "docs" / "reference"
PAGES = (REFERENCE / "configuration.md", REFERENCE / "metrics.md")
_TABLE = re.compile(r"^(<!-- generated: (\w+ \w+) from (\S+) -->\n)(?:\|.*\n)*", re.MULTILINE)
_Row = tuple[str, dict[str, str]]
"""The name of a declaration, and its cells by column."""


def generate(page: str) -> str:
    """Returns the text of a page with all its tables brought up to date."""
    figures = {metric.name: key for key, metric in datanode_metrics.WORKER_METRICS.items()}
    declared = {
        "datanode settings": dict(_settings(DataNodeConfig)),
        "metanode settings": dict(_settings(MetanodeConfig)),
        "datanode metrics": dict(_metrics(datanode_metrics.METRICS, figures)),
        "metanode metrics": dict(_metrics(metanode_metrics.METRICS, {})),
        "gateway metrics": dict(_metrics(gateway_metrics.METRICS, {})),
    }
    markers = [(source, first) for _, source, first in _TABLE.findall(page)]
    tables: dict[tuple[str, str], list[dict[str, str]]] = {}
    for source in {source for source, _ in markers}:
        rows = None
        for name, cells in declared[source].items():
            if (source, name) in markers:
                rows = tables[source, name] = []
            if rows is None:
                raise ValueError(f"no table of {source} starts at {name}")
            rows.append(cells)
    if unknown := set(markers) - tables.keys():
        raise ValueError(f"tables start at names that are not declared: {sorted(unknown)}")
    return _TABLE.sub(lambda match: match[1] + _table(tables[match[2], match[3]]), page)


def _table(rows: Sequence[Mapping[str, str]]) -> str:
    columns = [column for column in rows[0] if any(row[column] for row in rows)]
    header, *body = (
        "".join(f"| {cell} " if cell else "| " for cell in cells) + "|\n"
        for cells in (columns, *([row[column] for column in columns] for row in rows))
    )
    return header + "|---" * len(columns) + "|\n" + "".join(body)


def _settings(model: type[BaseModel], prefix: str = "") -> Iterator[_Row]:
    docstrings = _field_docstrings(model)
    for name, field in model.model_fields.items():
        if section := _section_of(field):
            yield from _settings(section, f"{prefix}{name}.")
            continue
        if name not in docstrings:
            raise ValueError(f"{model.__name__}.{name} needs a docstring")
        key = prefix + str(field.validation_alias or name)
        cells = {"Setting": f"`{key}`", "Default": _default(field), "Range": _range(field)}
        yield key, cells | {"Meaning": docstrings[name]}


def _section_of(field: FieldInfo) -> type[BaseModel] | None:
    kind: object = field.annotation
    kinds = get_args(kind) if isinstance(kind, UnionType) else (kind,)
    return next((it for it in kinds if isinstance(it, type) and issubclass(it, BaseModel)), None)


def _field_docstrings(model: type[BaseModel]) -> dict[str, str]:
    (definition,) = ast.parse(inspect.getsource(model)).body
    assert isinstance(definition, ast.ClassDef)
    return {
        ast.unparse(field.target): " ".join(ast.literal_eval(text.value).split())
        for field, text in pairwise(definition.body)
        if isinstance(field, ast.AnnAssign) and isinstance(text, ast.Expr)
    }


def _default(field: FieldInfo) -> str:
    if field.is_required():
        return "required"
    if isinstance(field.default, bool):
        return f"`{str(field.default).lower()}`"
    if isinstance(field.default, int):
        return str(field.default)
    return f"`{field.default}`" if field.default else "none"


def _range(field: FieldInfo) -> str:
    bounds = (getattr(each, name, None) for name in ("ge", "le") for each in field.metadata)
    return " to ".join(str(bound) for bound in bounds if bound is not None)


def _metrics(metrics: Iterable[Metric], figures: Mapping[str, str]) -> Iterator[_Row]:
    for metric in metrics:
        suffix = "_total" if metric.type == "counter" else ""
        labels = f"{{{','.join(metric.labels)}}}" if metric.labels else ""
        name = metric.name
        cells = {
            "Metric": f"`{name}{suffix}{labels}`",
            "Type": metric.type,
            "Meaning": metric.help,
            "Label `figure`": f"`{figures[name]}`" if name in figures else "",
        }
        yield name, cells


def _update_chart(chart: Path) -> None:
    """Writes the table of gateways into the Helm chart, and gives a new gateway its values."""
    table = "# The chart's copy of holdfast.local_cluster.gateway_kinds. `make fix` writes it.\n"
    values = (chart / "values.yaml").read_text()
    for name, kind in GATEWAYS.items():
        scheme = kind.scheme or '""'
        table += f"{name}: {{port: {kind.port}, scheme: {scheme}, token: {kind.token}}}\n"
        if f"\n  {name}: {{replicas" not in values:
            row = f"  {name}: {{replicas: 0, serviceType: ClusterIP, args: []}}\n"
            values = values.replace("\ngateways:\n", f"\ngateways:\n{row}")
    (chart / "files/gateways.yaml").write_text(table)
    (chart / "values.yaml").write_text(values)


if __name__ == "__main__":
    _update_chart(Path(__file__).with_name("helm") / "holdfast")
    for path in PAGES:
        path.write_text(generate(path.read_text(encoding="utf-8")), encoding="utf-8")
