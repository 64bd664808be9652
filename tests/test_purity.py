"""Check that `dynakv.core` and `dynakv.node` are deterministic, so that simulations repeat.

import-linter restricts what these packages may import (see pyproject.toml). This file checks the
rules that it cannot express: no I/O builtins, no `async`, no random number generator or current
time other than those passed in, and no iteration over sets, whose order differs between processes.
"""

import ast
from collections.abc import Iterator
from pathlib import Path
from typing import TypeGuard

import pytest

PACKAGE = Path(__file__).resolve().parents[1] / "dynakv"

BANNED_CALLS = frozenset({"open", "print", "input", "hash", "id", "eval", "exec", "Random"})
# The result of these functions does not depend on the order of their argument.
ORDER_INDEPENDENT_CALLS = frozenset(
    {"sorted", "len", "min", "max", "sum", "any", "all", "set", "frozenset", "bool", "isinstance"}
)


def violations(source: str) -> Iterator[str]:
    """Yield one message, starting with the line number, for each violation in the source."""
    tree = ast.parse(source)
    set_names = names_of_sets(tree)
    for node in ast.walk(tree):
        if uses_global_randomness(node):
            yield f"{node.lineno}: use the Random instance that is passed in"
        elif isinstance(node, (ast.AsyncFunctionDef, ast.Await, ast.AsyncFor, ast.AsyncWith)):
            yield f"{node.lineno}: pure code must not be async"
        elif isinstance(node, ast.Call) and isinstance(node.func, ast.Name):
            if node.func.id in BANNED_CALLS:
                yield f"{node.lineno}: pure code must not call {node.func.id}()"
        elif isinstance(node, (ast.FunctionDef, ast.Lambda)):
            for argument in parameters_with_defaults(node.args):
                if argument == "now" or argument.startswith("now_"):
                    yield f"{node.lineno}: {argument} must not have a default"
        for iterated in iterations(node):
            if is_set(iterated, set_names):
                yield f"{iterated.lineno}: the order of a set differs from run to run"


def uses_global_randomness(node: ast.AST) -> TypeGuard[ast.stmt]:
    if isinstance(node, ast.Import):
        return any(alias.name == "random" for alias in node.names)
    if isinstance(node, ast.ImportFrom) and node.module == "random":
        return any(alias.name != "Random" for alias in node.names)
    return False


def parameters_with_defaults(arguments: ast.arguments) -> Iterator[str]:
    """Yield the names of the arguments that have a default."""
    positional = [*arguments.posonlyargs, *arguments.args]
    yield from (a.arg for a in positional[len(positional) - len(arguments.defaults) :])
    for keyword, default in zip(arguments.kwonlyargs, arguments.kw_defaults, strict=True):
        if default is not None:
            yield keyword.arg


def names_of_sets(tree: ast.Module) -> frozenset[str]:
    """Return the variables and fields that are assigned a set or annotated as one."""
    names: list[str] = []
    for node in ast.walk(tree):
        if isinstance(node, ast.Assign) and is_set(node.value, frozenset()):
            targets = node.targets
        elif isinstance(node, ast.AnnAssign) and is_set_annotation(node.annotation):
            targets = [node.target]
        elif isinstance(node, ast.arg) and node.annotation and is_set_annotation(node.annotation):
            names.append(node.arg)
            continue
        else:
            continue
        names += [t.id for t in targets if isinstance(t, ast.Name)]
        names += [t.attr for t in targets if isinstance(t, ast.Attribute)]
    return frozenset(names)


def is_set_annotation(annotation: ast.expr) -> bool:
    return ast.unparse(annotation).split("[")[0] in (
        "set",
        "frozenset",
        "AbstractSet",
        "MutableSet",
    )


def is_set(expression: ast.expr, names: frozenset[str]) -> bool:
    """Return True if the expression is certainly a set."""
    if isinstance(expression, (ast.Set, ast.SetComp)):
        return True
    if isinstance(expression, ast.Call) and isinstance(expression.func, ast.Name):
        return expression.func.id in ("set", "frozenset")
    if isinstance(expression, ast.BinOp):
        return is_set(expression.left, names) or is_set(expression.right, names)
    if isinstance(expression, ast.Name):
        return expression.id in names
    return isinstance(expression, ast.Attribute) and expression.attr in names


def iterations(node: ast.AST) -> Iterator[ast.expr]:
    """Yield the expressions that this AST node iterates over in a way that exposes their order."""
    if isinstance(node, ast.For):
        yield node.iter
    elif isinstance(node, (ast.ListComp, ast.DictComp, ast.GeneratorExp)):
        if not getattr(node, "order_is_irrelevant", False):
            yield from (generator.iter for generator in node.generators)
    elif isinstance(node, ast.Starred):
        yield node.value
    elif isinstance(node, ast.Call):
        if isinstance(node.func, ast.Name) and node.func.id in ORDER_INDEPENDENT_CALLS:
            for argument in node.args:
                argument.order_is_irrelevant = True  # type: ignore[attr-defined]
        else:
            yield from node.args if preserves_order(node.func) else ()


def preserves_order(function: ast.expr) -> bool:
    name = function.id if isinstance(function, ast.Name) else getattr(function, "attr", "")
    return name in ("list", "tuple", "iter", "enumerate", "zip", "map", "filter", "join", "extend")


@pytest.mark.parametrize("package", ["core", "node"])
def test_the_package_is_pure(package: str) -> None:
    found = [
        f"{path}:{violation}"
        for path in sorted((PACKAGE / package).rglob("*.py"))
        for violation in violations(path.read_text(encoding="utf-8"))
    ]
    assert not found, "\n".join(found)


@pytest.mark.parametrize(
    "source",
    [
        "import random",
        "from random import randrange",
        "from random import Random\nr = Random(1)",
        "async def f(): ...",
        "open('x')",
        "x = hash('x') % 7",
        "sorted(xs, key=lambda x: id(x))",
        "def f(a, now=0): ...",
        "def f(*, now_ms=0): ...",
        "for x in {1, 2}: ...",
        "for x in set(xs): ...",
        "for x in set(xs) - ys: ...",
        "y = [x for x in {a for a in b}]",
        "y = list(set(xs))",
        "y = (*frozenset(xs),)",
        "y = {1, 2}\nfor x in y: ...",
        "class A:\n  y: set[int]\n  def f(self): return tuple(self.y)",
        "def f(y: frozenset[int]): return list(y)",
    ],
)
def test_impure_code_is_reported(source: str) -> None:
    assert list(violations(source))


@pytest.mark.parametrize(
    "source",
    [
        "from random import Random\ndef f(r: Random, now): r.random()",
        "y = sorted({1, 2})\nfor x in y: ...",
        "y = sum(x for x in set(xs))\nz = 1 in {1, 2}\nw = len({1})",
        "y = set(x for x in xs)",
    ],
)
def test_pure_code_is_accepted(source: str) -> None:
    assert not list(violations(source))
