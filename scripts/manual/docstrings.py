"""Renders classes and functions with Google-style docstrings as Markdown."""

import re
import textwrap
from collections.abc import Iterator

import griffe

SIGNATURE_WIDTH = 88

_EXAMPLE = re.compile(r"(?<=\n\n) {4}.*(?:\n+ {4}.*)*")
_STARS = {griffe.ParameterKind.var_positional: "*", griffe.ParameterKind.var_keyword: "**"}


def resolved(member: griffe.Object | griffe.Alias) -> griffe.Object:
    """Returns the definition of a name that may have been imported or inherited."""
    return member.final_target if isinstance(member, griffe.Alias) else member


def derives_from(item: griffe.Object, *bases: str) -> bool:
    """Returns whether a class or one of its ancestors names one of these bases."""
    return isinstance(item, griffe.Class) and any(
        str(base) in bases for each in (item, *item.mro()) for base in each.bases
    )


def text_of(item: griffe.Object) -> str:
    return item.docstring.value if item.docstring else ""


def bullet(label: str, description: str) -> str:
    text = f"- {label}: {' '.join(description.split())}" if description else f"- {label}"
    return text.replace("``", "`")


def attribute(item: griffe.Attribute, description: str = "") -> str:
    """Returns the list item for a field or property, with its type and, if it is a setting of a class, its default."""
    details = [f"`{item.annotation}`"] if item.annotation else []
    if item.docstring and item.value is not None and "class-attribute" in item.labels:
        details.append(f"default `{item.value}`")
    label = f"**{item.name}** ({', '.join(details)})" if details else f"**{item.name}**"
    return bullet(label, description or text_of(item))


def signature(function: griffe.Function, name: str) -> str:
    """Returns a code block with a function's parameters, one per line if they do not fit on a single line."""
    parameters = list(_parameters(function))
    returns = f" -> {function.returns}" if function.returns and function.name != "__init__" else ""
    shown = [each for each in function.decorators if "._usage_checks." not in each.callable_path]
    start = "".join(f"@{each.value}\n" for each in shown)
    keyword = "class" if function.name == "__init__" else "async def" if "async" in function.labels else "def"
    name = f"{keyword} {name}"
    line = f"{name}({', '.join(parameters)}){returns}"
    if len(line) > SIGNATURE_WIDTH:
        line = "\n".join([f"{name}(", *(f"    {each}," for each in parameters), f"){returns}"])
    line = re.sub(r"\b(aio_locks|locks)\.", "", line)  # Users import these classes from the package itself.
    return f"```python\n{start}{line}\n```"


def _parameters(function: griffe.Function) -> Iterator[str]:
    has_star = False
    positional = [each for each in function.parameters if each.kind is griffe.ParameterKind.positional_only]
    for each in function.parameters:
        if each.name in ("self", "cls"):
            continue
        stars = _STARS.get(each.kind, "") if each.kind else ""
        if each.kind is griffe.ParameterKind.keyword_only and not has_star:
            yield "*"
        has_star |= bool(stars) or each.kind is griffe.ParameterKind.keyword_only
        default = "" if stars or each.default is None else f" = {_constant(function, str(each.default))}"
        yield f"{stars}{each.name}: {each.annotation}{default}"
        if positional and each is positional[-1]:
            yield "/"


def _constant(function: griffe.Function, default: str) -> str:
    """Replaces the name of a constant with its value, because the reference does not list constants."""
    if default.isupper() and default in function.module.members:
        constant = resolved(function.module.members[default])
        if isinstance(constant, griffe.Attribute):
            return re.sub(r"^_Default\((.*)\)$", r"\1", str(constant.value))
    return default


def _sections(item: griffe.Object) -> list[griffe.DocstringSection]:
    if item.docstring is None:
        return []
    return griffe.parse_google(item.docstring, warnings=False, returns_multiple_items=False, returns_named_value=False)


def described_attributes(item: griffe.Class) -> dict[str, str]:
    """Returns the entries under "Attributes:" in a class's docstring."""
    sections = [each for each in _sections(item) if isinstance(each, griffe.DocstringSectionAttributes)]
    return {entry.name: entry.description for section in sections for entry in section.value}


def paragraphs(item: griffe.Object) -> Iterator[str]:
    """Yields a docstring as Markdown, without its "Attributes:" section."""
    for section in _sections(item):
        match section:
            case griffe.DocstringSectionText():
                text = section.value.replace("``", "`").replace("::\n\n", ":\n\n")
                yield _EXAMPLE.sub(lambda code: f"```python\n{textwrap.dedent(code[0])}\n```", text)
            case griffe.DocstringSectionParameters():
                yield "Arguments:"
                yield "\n".join(bullet(f"**{each.name.lstrip('*')}**", each.description) for each in section.value)
            case griffe.DocstringSectionRaises():
                yield "Raises:"
                yield "\n".join(bullet(f"`{each.annotation}`", each.description) for each in section.value)
            case griffe.DocstringSectionReturns() | griffe.DocstringSectionYields():
                yield f"{section.kind.value.capitalize()}: {section.value[0].description}"
            case griffe.DocstringSectionAdmonition():
                yield f"{section.title}: {section.value.description}"
            case griffe.DocstringSectionAttributes():
                pass
            case _:
                raise ValueError(f"{item.path}: the manual cannot show a section of the kind {section.kind.value!r}")
