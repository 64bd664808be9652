"""Check the size of files, functions and packages, and that quoted source paths exist."""

import ast
import re
from collections import Counter
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
GENERATED = ROOT / "dynakv" / "v1"
MODULES = sorted(
    path
    for top in ("dynakv", "loadtest")
    for path in (ROOT / top).rglob("*.py")
    if GENERATED not in path.parents
)
PACKAGES = sorted({path.parent for path in MODULES})

FILE_LINES_MAX = 800  # Aim for 700 or fewer, and split a file by its ideas.
FUNCTION_LINES_MAX = 60  # The docstring does not count.
PACKAGE_MODULES_MAX = 16


def module_names(package: Path) -> list[str]:
    return [path.stem for path in package.glob("*.py") if not path.stem.startswith("__")]


def test_no_file_is_too_long() -> None:
    lengths = {path: path.read_text(encoding="utf-8").count("\n") for path in MODULES}
    assert not {path: lines for path, lines in lengths.items() if lines > FILE_LINES_MAX}


def test_no_function_is_too_long() -> None:
    too_long = []
    for path in MODULES:
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
                lines = line_count(node)
                if ast.get_docstring(node):
                    lines -= line_count(node.body[0])
                if lines > FUNCTION_LINES_MAX and path.is_relative_to(ROOT / "dynakv"):
                    too_long.append(f"{path}:{node.lineno}: {node.name} has {lines} lines")
    assert not too_long


def line_count(node: ast.stmt) -> int:
    return (node.end_lineno or node.lineno) - node.lineno + 1


def test_no_package_has_too_many_modules() -> None:
    assert not [path for path in PACKAGES if len(module_names(path)) > PACKAGE_MODULES_MAX]


def test_three_modules_with_one_prefix_are_a_package() -> None:
    prefixes = Counter(
        package / name.partition("_")[0]
        for package in PACKAGES
        for name in module_names(package)
        if "_" in name
    )
    assert not [prefix for prefix, count in prefixes.items() if count >= 3]


def test_every_package_has_a_docstring() -> None:
    files = [package / "__init__.py" for package in PACKAGES]
    assert not [path for path in files if not ast.get_docstring(ast.parse(path.read_text()))]


def test_every_package_has_a_test_folder() -> None:
    untested = {ROOT / "dynakv" / "limits"}  # It holds only constants.
    folders = [
        ROOT / "tests" / package.relative_to(ROOT).as_posix().removeprefix("dynakv").lstrip("/")
        for package in PACKAGES
        if package not in untested
    ]
    assert not [folder for folder in folders if not any(folder.rglob("test_*.py"))]


def test_every_quoted_source_path_exists() -> None:
    """A path may be shortened at the front, as `repair/scrub.py` or `scrub.py`."""
    folders = ("dynakv", "loadtest", "tests", "proto", "deploy", "docs")
    files = [path for top in folders for path in (ROOT / top).rglob("*") if path.is_file()]
    files += ROOT.glob("*.md")
    known = {"/".join(path.parts[i:]) for path in files for i in range(1, len(path.parts))}
    missing = [
        f"{path.relative_to(ROOT)}: {quoted}"
        for path in files
        if path.suffix in (".py", ".md", ".proto") and GENERATED not in path.parents
        for quoted in re.findall(r"`(\w[\w/]*\.(?:py|md|proto))`", path.read_text(encoding="utf-8"))
        if quoted not in known
    ]
    assert not missing, "\n".join(missing)
