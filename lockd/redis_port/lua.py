"""Parses the small part of Lua in which lock scripts are written. It rejects all the rest, and runs nothing.

That part has local variables, `if`, `return`, comparisons, logical operators, a product, and calls of Redis commands.
Everything that it accepts is valid Lua 5.1.
"""

import re
from dataclasses import dataclass

from lockd.redis_port.errors import shown

TOKENS_MAX, DEPTH_MAX = 300, 20

_TOKEN = re.compile(
    rb"""
      (?P<blank> \s+ | --(?!\[=*\[)[^\r\n]* )
    | (?P<comment> --\[(?P<level>=*)\[ (?P<text>.*?) \](?P=level)\] )
    | [A-Za-z_]\w* | [0-9]{1,15}(?![\w.]) | "[^"\\\r\n]*" | '[^'\\\r\n]*'
    | [=~<>]= | -(?!-) | [=<>()\[\].,;*]
    """,
    re.VERBOSE | re.DOTALL,
)
_NAME = re.compile(rb"[A-Za-z_]\w*")
_RESERVED = frozenset(
    b"and break do else elseif end false for function if in local nil not or repeat return then true until while "
    b"redis KEYS ARGV tonumber tostring".split()
)
_CONSTANTS = {b"nil": None, b"true": True, b"false": False}
_BINARY = ((b"or",), (b"and",), (b"==", b"~=", b"<", b"<=", b">", b">="), (b"*",))
"""The binary operators, from the lowest precedence to the highest."""

_END = b""
_BLOCK_ENDS = (b"end", b"else", b"elseif", _END)


class NotRecognised(Exception):
    """A script is not one that lockd knows. The message is a clause that says why, such as "it uses two keys"."""


@dataclass(frozen=True, slots=True)
class Constant:
    value: bool | int | bytes | None


@dataclass(frozen=True, slots=True)
class Variable:
    name: bytes


@dataclass(frozen=True, slots=True)
class Argument:
    """An element of KEYS or ARGV. The first has the index 1."""

    table: str
    index: int


@dataclass(frozen=True, slots=True)
class Operation:
    """An operator or function with its operands. `call` is a Redis command, and `ok` reads that field of a reply."""

    name: str
    operands: tuple[Expression, ...]


Expression = Constant | Variable | Argument | Operation


@dataclass(frozen=True, slots=True)
class Assignment:
    name: bytes
    value: Expression
    is_declaration: bool


@dataclass(frozen=True, slots=True)
class If:
    condition: Expression
    then: Block
    otherwise: Block


@dataclass(frozen=True, slots=True)
class Return:
    value: Expression


Block = tuple[Assignment | If | Return | Operation, ...]


def parse(text: bytes) -> Block:
    """Returns the statements of a script. Raises NotRecognised if it needs more of Lua, or is not valid."""
    parser = _Parser(_tokens(text))
    block = parser.block()
    parser.expect(_END)
    return block


def _tokens(text: bytes) -> list[bytes]:
    """Splits a script into its tokens, without spacing and comments."""
    tokens: list[bytes] = []
    position, is_new_line = 0, False
    while position < len(text):
        found = _TOKEN.match(text, position)
        if not found or b"\0" in found[0] or (found["level"] == b"" and b"[[" in found["text"]):
            raise NotRecognised(f"it has {shown(text[position : position + 20])}, which lockd cannot read")
        position = found.end()
        if found["blank"] or found["comment"]:
            is_new_line = is_new_line or b"\n" in found[0] or b"\r" in found[0]
            continue
        if found[0] == b"(" and is_new_line and tokens and tokens[-1] in (b"call", b"pcall", b"tonumber", b"tostring"):
            raise NotRecognised("it has a line break between a function and its arguments, which Lua forbids")
        if len(tokens) == TOKENS_MAX:
            raise NotRecognised(f"it has more than {TOKENS_MAX} tokens")
        tokens.append(found[0])
        is_new_line = False
    return tokens


class _Parser:
    """Parses tokens by recursive descent."""

    def __init__(self, tokens: list[bytes]) -> None:
        self._tokens = [_END, *reversed(tokens)]
        self._depth = 0

    def _accept(self, token: bytes) -> bool:
        if self._tokens[-1] != token:
            return False
        self._tokens.pop()
        return True

    def expect(self, token: bytes) -> None:
        if not self._accept(token):
            raise self._unexpected()

    def _unexpected(self) -> NotRecognised:
        token = self._tokens[-1]
        return NotRecognised(f"it has {shown(token)} where lockd does not expect it" if token else "it is incomplete")

    def _descend(self) -> None:
        self._depth += 1
        if self._depth > DEPTH_MAX:
            raise NotRecognised(f"it is nested more than {DEPTH_MAX} levels deep")

    # -- statements

    def block(self) -> Block:
        self._descend()
        statements: list[Assignment | If | Return | Operation] = []
        while self._tokens[-1] not in _BLOCK_ENDS:
            statements.append(self._statement())
            self._accept(b";")
            if isinstance(statements[-1], Return):
                break
        self._depth -= 1
        return tuple(statements)

    def _statement(self) -> Assignment | If | Return | Operation:
        if self._accept(b"if"):
            return self._if()
        if self._accept(b"return"):
            return Return(Constant(None) if self._tokens[-1] in (b";", *_BLOCK_ENDS) else self._expression())
        if self._accept(b"local"):
            name = self._name()
            return Assignment(name, self._expression() if self._accept(b"=") else Constant(None), is_declaration=True)
        if self._accept(b"redis"):
            return self._command()
        name = self._name()
        if not self._accept(b"="):
            raise NotRecognised(f"it uses {shown(name)}")
        return Assignment(name, self._expression(), is_declaration=False)

    def _if(self) -> If:
        condition = self._expression()
        self.expect(b"then")
        then = self.block()
        if self._accept(b"elseif"):
            return If(condition, then, (self._if(),))
        otherwise = self.block() if self._accept(b"else") else ()
        self.expect(b"end")
        return If(condition, then, otherwise)

    def _name(self) -> bytes:
        if self._tokens[-1] in _RESERVED or not _NAME.fullmatch(self._tokens[-1]):
            raise self._unexpected()
        return self._tokens.pop()

    # -- expressions

    def _expression(self, level: int = 0) -> Expression:
        if level == len(_BINARY):
            self._descend()
            operand = self._operand()
            self._depth -= 1
            return operand
        left = self._expression(level + 1)
        while self._tokens[-1] in _BINARY[level]:
            operator = self._tokens.pop().decode()
            left = Operation(operator, (left, self._expression(level + 1)))
        return left

    def _operand(self) -> Expression:
        token = self._tokens[-1]
        if self._accept(b"not"):
            return Operation("not", (self._expression(len(_BINARY)),))
        if self._accept(b"-"):
            return Constant(-self._number())
        if token.isdigit():
            return Constant(self._number())
        if token in _CONSTANTS:
            return Constant(_CONSTANTS[self._tokens.pop()])
        if token.startswith((b"'", b'"')):
            return Constant(self._tokens.pop()[1:-1])
        return self._field(self._primary())

    def _primary(self) -> Expression:
        token = self._tokens[-1]
        if self._accept(b"("):
            inner = self._expression()
            self.expect(b")")
            return inner
        if self._accept(b"KEYS") or self._accept(b"ARGV"):
            self.expect(b"[")
            index = self._number()
            self.expect(b"]")
            return Argument(token.decode(), index)
        if self._accept(b"tonumber") or self._accept(b"tostring"):
            return Operation(token.decode(), self._arguments())
        return self._command() if self._accept(b"redis") else Variable(self._name())

    def _field(self, table: Expression) -> Expression:
        """Parses `.ok` or `['ok']` after an expression, if it is there."""
        if self._accept(b"."):
            self.expect(b"ok")
        elif self._accept(b"["):
            self.expect(b'"ok"' if self._tokens[-1] == b'"ok"' else b"'ok'")
            self.expect(b"]")
        else:
            return table
        return Operation("ok", (table,))

    def _command(self) -> Operation:
        """Parses what follows `redis`. pcall differs from call only if the command fails."""
        self.expect(b".")
        if not self._accept(b"pcall"):
            self.expect(b"call")
        return Operation("call", self._arguments())

    def _arguments(self) -> tuple[Expression, ...]:
        self.expect(b"(")
        arguments = [self._expression()]
        while self._accept(b","):
            arguments.append(self._expression())
        self.expect(b")")
        return tuple(arguments)

    def _number(self) -> int:
        if not self._tokens[-1].isdigit():
            raise self._unexpected()
        return int(self._tokens.pop())
