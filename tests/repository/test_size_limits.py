"""Files stay under 500 lines and functions under 70; modules have names that say something.

The stub of the compiled module is exempt: it describes one module and has no code.
"""

import ast
import re

from tests.support.source_files import ROOT, files_with_suffix, repository_files

FILE_LINES_MAX = 499
FUNCTION_LINES_MAX = 69
FILE_BYTES_MAX = 1 << 20
WORDLESS_NAMES = {"utils", "util", "helpers", "helper", "manager", "common", "misc"}
RUST_FUNCTION = re.compile(
    r'^( *)(?:pub(?:\([\w: ]+\))? )?(?:(?:const|async|unsafe|extern "C") )*fn (\w+)', re.MULTILINE
)


def test_no_source_file_is_longer_than_the_limit() -> None:
    lengths = {
        str(path): (ROOT / path).read_text().count("\n")
        for path in files_with_suffix(".py", ".rs", ".proto", ".sh")
    }
    assert {path: n for path, n in lengths.items() if n > FILE_LINES_MAX} == {}


def test_no_python_function_is_longer_than_the_limit() -> None:
    long = {}
    for path in files_with_suffix(".py"):
        for node in ast.walk(ast.parse((ROOT / path).read_text(), str(path))):
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                assert node.end_lineno is not None
                lines = node.end_lineno - node.lineno + 1
                if lines > FUNCTION_LINES_MAX:
                    long[f"{path}:{node.name}"] = lines
    assert long == {}


def rust_function_lines(source: str) -> list[tuple[str, int]]:
    """In formatted code, a function ends at the next `}` or `;` that has its own indentation."""
    found = []
    for start in RUST_FUNCTION.finditer(source):
        end = re.compile(rf"^{start[1]}(\}}|\S.*[;}}])$", re.MULTILINE).search(
            source, start.start()
        )
        assert end is not None, start[0]
        found.append((start[2], source.count("\n", start.start(), end.end()) + 1))
    return found


def test_rust_functions_are_measured_from_signature_to_closing_brace() -> None:
    source = (
        "trait T {\n    fn declared(\n        &self,\n    ) -> u8;\n    fn empty() {}\n}\n"
        "pub(crate) unsafe fn long(\n    a: u8,\n) {\n    if a {\n    }\n}\n"
    )
    assert rust_function_lines(source) == [("declared", 3), ("empty", 1), ("long", 6)]


def test_no_rust_function_is_longer_than_the_limit() -> None:
    long = {
        f"{path}:{name}": lines
        for path in files_with_suffix(".rs")
        for name, lines in rust_function_lines((ROOT / path).read_text())
        if lines > FUNCTION_LINES_MAX
    }
    assert long == {}


def test_every_module_has_a_name_that_says_what_it_holds() -> None:
    named = [
        str(path)
        for path in files_with_suffix(".py", ".rs")
        if WORDLESS_NAMES & {part.removesuffix(path.suffix) for part in path.parts}
    ]
    assert named == []


def test_no_large_file_is_committed() -> None:
    large = [str(p) for p in repository_files() if (ROOT / p).stat().st_size > FILE_BYTES_MAX]
    assert large == []
