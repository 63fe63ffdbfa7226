"""Finds breaking changes between two descriptions of the Python API that surface.py printed.

griffe finds removed names and changed parameters. It ignores types, values and base classes, which are compared here.
"""

import ast
from collections.abc import Iterator
from pathlib import Path

import griffe

from tests.compatibility.surface import MARK

KIND = griffe.BreakageKind
WORDS = {
    KIND.OBJECT_REMOVED: "`{name}` is gone: programs that use it fail",
    KIND.OBJECT_CHANGED_KIND: "`{name}` was a {old} and is a {new}: programs use it in the old way",
    KIND.PARAMETER_REMOVED: "`{name}()` no longer takes {parameter}: calls that give it fail",
    KIND.PARAMETER_MOVED: "`{name}()` takes {parameter} at another place: calls without its name give another value",
    KIND.PARAMETER_CHANGED_KIND: "`{name}()` takes {parameter} as {new} instead of {old}: calls fail",
    KIND.PARAMETER_CHANGED_DEFAULT: "`{name}()` has another default for {parameter}: calls without it change",
    KIND.PARAMETER_CHANGED_REQUIRED: "`{name}()` now needs {parameter}: calls without it fail",
    KIND.PARAMETER_ADDED_REQUIRED: "`{name}()` now needs {parameter}: calls without it fail",
    KIND.RETURN_CHANGED_TYPE: "`{name}()` no longer says what it returns",
}

WIDER = {
    ("Sequence", "Iterable"), ("Sequence", "Collection"), ("Collection", "Iterable"), ("list", "Sequence"),
    ("list", "Iterable"), ("tuple", "Sequence"), ("tuple", "Iterable"), ("dict", "Mapping"), ("int", "float"),
}  # fmt: skip
"""Pairs of a type and a wider one: a parameter that accepts the second also accepts the first."""


def broken(released: str, today: str) -> Iterator[str]:
    """Yields a sentence for each breaking change, which also says how it affects programs."""
    now = _modules(today)
    for module, text in _modules(released).items():
        if module not in now:
            yield f"`{module}` is gone: programs that import it fail"
            continue
        old, new = (_parsed(module, each) for each in (text, now[module]))
        for breakage in griffe.find_breaking_changes(old, new):
            if breakage.kind != KIND.CLASS_REMOVED_BASE:  # griffe only counts bases; _others() compares them.
                yield _told(breakage)
        yield from _others(module, old, new)


def _modules(text: str) -> dict[str, str]:
    parts = (part.partition("\n") for part in text.split(MARK)[1:])
    return {name: content for name, _, content in parts}


def _parsed(module: str, text: str) -> griffe.Module:
    return griffe.visit(module, Path(f"{module}.pyi"), text)


def _told(breakage: griffe.Breakage) -> str:
    parameter = breakage.old_value or breakage.new_value
    if breakage.kind not in WORDS:
        return f"`{breakage.obj.path}`: {breakage.kind.value}"
    return WORDS[breakage.kind].format(
        name=breakage.obj.path.removesuffix(".__init__"),
        parameter=getattr(parameter, "name", ""),
        old=_short(breakage.old_value),
        new=_short(breakage.new_value),
    )


def _short(value: object) -> str:
    kind = getattr(value, "kind", value)
    return str(getattr(kind, "value", kind))


def _others(path: str, old: griffe.Object, new: griffe.Object) -> Iterator[str]:
    """Yields the changes of types, values and base classes among the names that still exist with the same kind."""
    for name, was in old.members.items():
        now = new.members.get(name)
        if now is None or now.kind != was.kind:
            continue
        inner = f"{path}.{name}"
        if isinstance(was, griffe.Class) and isinstance(now, griffe.Class):
            for base in sorted({str(base) for base in was.bases} - {str(base) for base in now.bases}):
                yield f"`{inner}` is no longer a {base}: `except {base}` and isinstance() miss it"
            yield from _others(inner, was, now)
        elif isinstance(was, griffe.Function) and isinstance(now, griffe.Function):
            yield from _function(inner, was, now)
        elif isinstance(was, griffe.Attribute) and isinstance(now, griffe.Attribute):
            if str(was.value) != str(now.value):
                yield f"`{inner}` was {was.value} and is {now.value}: what was stored or compared differs"
            if more := _more(was.annotation, now.annotation):
                yield f"`{inner}` may now be {more}, which programs do not expect"


def _function(path: str, was: griffe.Function, now: griffe.Function) -> Iterator[str]:
    if ("async" in was.labels) != ("async" in now.labels):
        yield f"`{path}()` is {'a' if 'async' in now.labels else 'no'} coroutine function now: calls fail"
    if more := _more(was.returns, now.returns):
        yield f"`{path}()` may now return {more}, which programs do not expect"
    for parameter in was.parameters:
        if parameter.name in now.parameters:
            then, today = parameter.annotation, now.parameters[parameter.name].annotation
            if today is not None and (less := _more(today, then)):
                yield f"`{path}()` no longer takes {less} as {parameter.name}: calls that give it fail"


def _more(was: object, now: object) -> str:
    """Returns the members of the union `now` that `was` does not cover, joined by "or"."""
    if was is None or now is None:
        return ""
    known = _parts(str(was))
    return " or ".join(part for part in sorted(_parts(str(now))) if not any(_is_in(part, each) for each in known))


def _is_in(part: str, known: str) -> bool:
    if part in (known, "Any") or known in ("Any", "object"):
        return True
    (head, _, inside), (known_head, _, known_inside) = part.partition("["), known.partition("[")
    if head == known_head == "Iterable" and inside and known_inside:  # Iterable is covariant.
        return not _more(known_inside[:-1], inside[:-1])
    return (head, known_head) in WIDER and (not inside or inside == known_inside)


class _WithoutOptional(ast.NodeTransformer):
    """Rewrites `Optional[X]` as `X | None` at any depth. Python 3.14 prints the second for both."""

    def visit_Subscript(self, node: ast.Subscript) -> ast.AST:
        self.generic_visit(node)
        is_optional = ast.unparse(node.value) == "Optional"
        return ast.BinOp(node.slice, ast.BitOr(), ast.Constant(None)) if is_optional else node


def _parts(annotation: str) -> set[str]:
    """Splits an annotation into the members of its union, whether it is written with |, Union or Optional."""

    def split(node: ast.expr) -> Iterator[str]:
        if isinstance(node, ast.BinOp) and isinstance(node.op, ast.BitOr):
            yield from split(node.left)
            yield from split(node.right)
        elif isinstance(node, ast.Subscript) and ast.unparse(node.value) == "Union":
            yield from (part for each in getattr(node.slice, "elts", [node.slice]) for part in split(each))
        else:
            yield ast.unparse(node)

    return set(split(_WithoutOptional().visit(ast.parse(annotation, mode="eval").body)))
