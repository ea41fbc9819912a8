"""MkDocs hooks: the navigation, the generated pages, and links to files outside the manual."""

from __future__ import annotations

import ast
import os
import re
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
API_SECTIONS = {
    "Connecting": ("holdfast.",),
    "KV spaces": ("holdfast._kv", "holdfast._memory", "holdfast._gpu", "holdfast_kvstore.segments"),
    "Volumes": ("holdfast._volumes",),
    "Keys and roles": ("holdfast._access",),
    "Streams": ("holdfast._streams", "holdfast_kvstore.streams"),
    "Functions": ("holdfast._functions", "holdfast._events"),
    "Vectors and SQL": ("holdfast._vectors", "holdfast._sql"),
    "Administration": ("holdfast._meta.admin", "holdfast._meta.audit"),
    "Local clusters": ("holdfast.local_cluster",),
    "Errors": ("holdfast.errors", "holdfast_kvstore."),
}
"""A public name goes to the section with the longest prefix of the module that defines it."""
_WRAPPING_TABLES = "td, th { white-space: normal !important } .wy-nav-content { max-width: 70em }"
_LINK_TARGET = re.compile(r"(?<=\]\()[^)\s#:]+(?:#[^)\s]*)?(?=\))")


def on_config(config: MkDocsConfig) -> None:
    """Takes the navigation from index.md, so that a page which the index omits fails the build."""
    sections: list[object] = ["index.md"]
    for section in (DOCS / "index.md").read_text().split("\n## ")[1:]:
        pages = re.findall(r"^\| \[(.+?)\]\((\S+\.md)\)", section, re.MULTILINE)
        sections.append({section.split("\n")[0]: [{title: page} for title, page in pages]})
    sections.append({"Python API": [{title: _api_page(title)} for title in API_SECTIONS]})
    sections.append({"Decisions": [{"All decisions": "decisions/index.md"}]})
    config.nav = sections


def on_files(files: Files, config: MkDocsConfig) -> None:
    """Adds the API pages, the list of decisions, and the source files that pages link to."""
    generated = {
        _api_page(title): f"# {title}\n\n" + "".join(f"::: holdfast.{name}\n\n" for name in names)
        for title, names in documented_names().items()
    }
    generated["decisions/index.md"] = "# Decision records\n\n" + "".join(
        f"- [{path.read_text().splitlines()[0].lstrip('# ')}]({path.name})\n"
        for path in sorted((DOCS / "decisions").glob("*.md"))
    )
    generated["tables.css"] = _WRAPPING_TABLES
    for page in DOCS.rglob("*.md"):
        for target in _LINK_TARGET.findall(page.read_text()):
            if source := _source_file(page, target):
                generated[_source_page(source)] = source.read_text()
    for name, content in generated.items():
        files.append(File.generated(config, name, content=content))


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Points the links that only work in the repository at the generated files."""
    path = DOCS / page.file.src_uri

    def rewrite(link: re.Match[str]) -> str:
        if source := _source_file(path, link[0]):
            return os.path.relpath(DOCS / _source_page(source), path.parent)
        return f"{link[0]}index.md" if link[0].endswith("decisions/") else link[0]

    contents = "".join(f"- [{title}](../{_api_page(title)})\n" for title in API_SECTIONS)
    return _LINK_TARGET.sub(rewrite, markdown).replace("<!-- generated: python api -->", contents)


def documented_names() -> dict[str, list[str]]:
    """Returns the names of `holdfast.__all__` by section, without importing the package.

    Those in the second part of the stub exist for the gateways, and are left out.
    """
    package = ROOT / "client" / "holdfast"
    module_of = _imported((package / "__init__.pyi").read_text().partition("# isort: split")[0])
    module_of |= _imported((package / "_shared.py").read_text())
    title_of = {prefix: title for title, prefixes in API_SECTIONS.items() for prefix in prefixes}
    sections: dict[str, list[str]] = {title: [] for title in API_SECTIONS}
    for name, module in sorted(module_of.items()):
        sections[title_of[max(filter(module.startswith, title_of), key=len)]].append(name)
    return sections


def _imported(source: str) -> dict[str, str]:
    """Returns the module of each name that a module of `holdfast` imports."""
    imports = [node for node in ast.parse(source).body if isinstance(node, ast.ImportFrom)]
    return {
        it.name: f"{'holdfast.' * node.level}{node.module}" for node in imports for it in node.names
    }


def _api_page(title: str) -> str:
    return f"api/{title.lower().replace(' ', '-')}.md"


def _source_file(page: Path, target: str) -> Path | None:
    path = (page.parent / target.partition("#")[0]).resolve()
    return path if path.is_file() and not path.is_relative_to(DOCS) else None


def _source_page(source: Path) -> str:
    return f"source/{source.relative_to(ROOT)}.txt"
