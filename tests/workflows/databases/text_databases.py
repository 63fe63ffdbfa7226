"""Builds seeded random databases that have text or bytes in every kind of definition, in many character sets."""

import random
from collections.abc import Collection, Iterator
from contextlib import suppress
from typing import NamedTuple

from pymysql.cursors import Cursor


class Charset(NamedTuple):
    """A character set, with its Python codec, some of its letters, and codes that do not survive a trip to Unicode."""

    name: str
    codec: str
    letters: str
    odd_codes: tuple[bytes, ...] = ()
    collations: tuple[str, ...] = ("general_ci", "bin")


LATIN1 = Charset("latin1", "cp1252", "éÉüÿß€Ã©", (b"\x81",), ("swedish_ci", "german1_ci", "bin"))
UTF8MB4 = Charset("utf8mb4", "utf-8", "éÉяł日😀🧬", (), ("general_ci", "unicode_ci", "bin"))
# The second byte of 表, 能, 乗 and 功 is a backslash, and that of チ a backtick.
CLIENT_CHARSETS = (
    LATIN1,
    UTF8MB4,
    Charset("utf8", "utf-8", "éÉяł日"),
    Charset("latin2", "iso8859-2", "éłŐž"),
    Charset("cp1251", "cp1251", "яЖёї", (b"\x98",)),
    Charset("koi8r", "koi8-r", "яЖё"),
    Charset("greek", "iso8859-7", "αΩά", (b"\xff",)),
    Charset("sjis", "shift_jis", "表能チ名", (b"\x81\x5f",), ("japanese_ci", "bin")),
    Charset("cp932", "cp932", "表能チ①", (b"\xed\x40", b"\x87\x90"), ("japanese_ci", "bin")),
    Charset("ujis", "euc_jp", "表日名", (b"\xa1\xc0",), ("japanese_ci", "bin")),
    Charset("gbk", "gbk", "乗中名", (), ("chinese_ci", "bin")),
    Charset("big5", "big5", "功中名", (), ("chinese_ci", "bin")),
    Charset("euckr", "euc_kr", "한글", (), ("korean_ci", "bin")),
)
BINARY = Charset("binary", "utf-8", "é😀", (b"\xff", b"\x00\xe9"))
COLUMN_CHARSETS = (
    BINARY,
    Charset("ucs2", "utf-16-be", "éя日尧"),  # The bytes of 尧 are a backslash and a quote.
    Charset("utf16", "utf-16-be", "éя日😀"),
    Charset("utf32", "utf-32-be", "éя😀"),
    Charset("armscii8", "ascii", "()-", (b"\xa4", b"\xb3")),
)
AWKWARD = ("a", "Z", "7", "'", "\\", "?", "%", "*/", '"', "`", "(", "\n")
PARTITIONINGS = ("", "LIST", "LIST", "RANGE", "RANGE", "LIST2", "RANGE2", "KEY", "LINEAR KEY", "HASH", "SUBPARTITION")


class Keys(NamedTuple):
    """The values that are worth trying in the key column `k` of a table, as SQL. Only some of them are in rows."""

    table: str
    values: list[str]


class Builder:
    """Fills the current database with definitions that all of `servers` support. The first of those is the source."""

    def __init__(self, cursor: Cursor, seed: int, servers: Collection[str]) -> None:
        self._cursor, self._random, self._servers = cursor, random.Random(seed), servers
        self._client = UTF8MB4

    def build(self) -> list[Keys]:
        self._run("SET sql_mode = 'STRICT_ALL_TABLES'")
        tables = [self._table(number) for number in range(self._random.randint(1, 3))]
        self._programs()
        if self._chance(0.5):
            self._run("FLUSH TABLES")
        return tables

    def _table(self, number: int) -> Keys:
        pick = self._random.choice
        charset = pick([LATIN1, UTF8MB4, *CLIENT_CHARSETS, *COLUMN_CHARSETS])
        default = pick([charset, UTF8MB4]) if charset in CLIENT_CHARSETS else UTF8MB4
        # MySQL 5.7 does not record the character set of an expression, so only UTF-8 has a definite meaning there.
        self._connect(pick([UTF8MB4, charset]) if charset in (LATIN1, *CLIENT_CHARSETS[2:7]) else UTF8MB4)
        has_expressions = charset in CLIENT_CHARSETS and (self._client is UTF8MB4 or "mysql57" not in self._servers)
        name, key = f"t{number}{self._name()}", self._string_type(charset)
        words = self._distinct_words(charset, key)
        clauses = ["id INT NOT NULL DEFAULT 0", f"k {key} NOT NULL"]
        clauses += [f"`c{n}{self._name()}` {self._column()}" for n in range(self._random.randint(1, 4))]
        clauses += self._expressions(charset, words) if has_expressions else []
        clauses.append(f"KEY `i{self._name()}` (k) {self._comment()}")
        partitioning = self._partitioning(words)
        engine = "InnoDB" if partitioning and "mysql8" in self._servers else pick(["InnoDB", "MyISAM"])
        engine = "InnoDB" if any(clause.startswith("KEY ((") for clause in clauses) else engine
        options = f"ENGINE={engine} {self._collated(default)} {self._comment()}"
        self._run(f"CREATE TABLE `{name}` ({', '.join(clauses)}) {options} {partitioning}")
        words = self._as_bytes(charset, words)
        self._connect(UTF8MB4)
        if self._chance(0.85):
            rows = ", ".join(f"({n}, {word})" for n, word in enumerate(words) if n == 1 or self._chance(0.7))
            self._run(f"INSERT IGNORE INTO `{name}` (id, k) VALUES {rows}")  # A partition or a check may refuse a row.
        return Keys(name, words)

    def _column(self) -> str:
        charset = self._random.choice([LATIN1, UTF8MB4, *CLIENT_CHARSETS, *COLUMN_CHARSETS])
        kind = self._random.choice(["CHAR", "VARCHAR", "ENUM", "SET"])
        if kind.endswith("CHAR"):
            definition, values = self._string_type(charset, kind), [self._value(charset)]
        else:
            if charset is BINARY and set(self._servers) != {"mariadb"}:
                # MySQL 5.7 cuts a label off at a NUL, and MySQL 8 refuses a SET whose labels are not utf8mb3.
                is_set = kind == "SET"
                charset = charset._replace(letters="éя" if is_set else "é😀", odd_codes=() if is_set else (b"\xff",))
            values = [self._value(charset, prefix=f"l{n}", is_label=True) for n in range(self._random.randint(1, 3))]
            definition = f"{kind}({', '.join(values)}) {self._collated(charset)}"
        nullable = self._random.choice(["NULL", "NOT NULL"])
        return f"{definition} {nullable} DEFAULT {self._random.choice(values)} {self._comment()}"

    def _expressions(self, charset: Charset, words: list[str]) -> Iterator[str]:
        def text() -> str:
            return self._quoted(self._text(charset))

        result = f"VARCHAR(80) {self._collated(charset)}"
        for number in range(self._random.randint(0, 2)):
            expression = self._random.choice([f"CONCAT(k, {text()})", f"IF(k < {text()}, {text()}, k)", text()])
            yield f"g{number} {result} AS ({expression}) {self._random.choice(['STORED', 'VIRTUAL'])}"
        if self._chance(0.3):
            yield f"size INT AS (LENGTH({text()})) {self._random.choice(['STORED', 'VIRTUAL'])}"
        if "mysql57" in self._servers:
            return
        if self._chance(0.5):
            forbidden = self._text(charset)
            words.append(f"_{charset.name} X'{forbidden.encode(charset.codec).hex()}'")
            yield f"CONSTRAINT `{self._random.getrandbits(32)}{self._name()}` CHECK (k <> {self._quoted(forbidden)})"
        if self._chance(0.5) and list(self._servers) != ["mariadb", "mysql8"]:  # MySQL cannot read MariaDB's syntax.
            expression = self._random.choice([text(), f"CONCAT({text()}, 'x')"])
            yield f"note TEXT {self._collated(charset)} DEFAULT ({expression})"
        if self._chance(0.3) and "mariadb" not in self._servers:
            yield f"KEY ((CONCAT(k, {text()})))"

    def _partitioning(self, words: list[str]) -> str:
        method = self._random.choice(PARTITIONINGS)
        bounds = [words[1], words[3]]
        if method in ("KEY", "LINEAR KEY", "HASH"):
            return f"PARTITION BY {method} ({'id' if method == 'HASH' else 'k'}) PARTITIONS 3"
        if method == "LIST":
            head, values = "LIST COLUMNS (k)", [f"IN ({', '.join(words[n:5:2])})" for n in range(2)]
        elif method == "LIST2":
            pairs = [f"({n}, {word})" for n, word in enumerate(words[:5])]
            head, values = "LIST COLUMNS (id, k)", [f"IN ({', '.join(pairs[n::2])})" for n in range(2)]
        elif method == "RANGE2":
            head, values = "RANGE COLUMNS (k, id)", [f"LESS THAN ({bound}, 2)" for bound in [*bounds, "MAXVALUE"]]
        elif method:
            head, values = "RANGE COLUMNS (k)", [f"LESS THAN ({bound})" for bound in [*bounds, "MAXVALUE"]]
            head += " SUBPARTITION BY HASH (id) SUBPARTITIONS 2" if method == "SUBPARTITION" else ""
        else:
            return ""
        clauses = (f"PARTITION `p{n}{self._name()}` VALUES {each} {self._comment()}" for n, each in enumerate(values))
        return f"PARTITION BY {head} ({', '.join(clauses)})"

    def _programs(self) -> None:
        self._connect(self._random.choice([LATIN1, *CLIENT_CHARSETS]))
        # If a character can end with a backslash, MySQL cannot open its own views, nor MySQL 8 such a name's trigger.
        is_awkward = self._client.name in ("sjis", "cp932", "gbk", "big5")
        ending = "" if is_awkward and "mysql8" in self._servers else self._name()
        log, trigger, wide = f"log{ending}", f"g{ending}", "CHARACTER SET utf8mb4 COLLATE utf8mb4_bin"

        collation = "REPLACE(COLLATION(''), 'mb3', '')"

        def text() -> str:
            return self._quoted(self._text(self._client))

        def comment() -> str:
            """Returns a routine's comment. A server cannot load the routine if it misreads an escape in it."""
            found = self._comment()
            return found.replace("\\", "").replace("\n", "") if is_awkward else found

        statements = [
            f"CREATE FUNCTION `f{self._name()}`() RETURNS TEXT {wide} NO SQL {comment()} RETURN {text()}",
            f"CREATE PROCEDURE `p{self._name()}`() {comment()} SELECT HEX({text()}), {collation}",
            f"CREATE TRIGGER `{trigger}` BEFORE INSERT ON `{log}` FOR EACH ROW SET NEW.entry = {text()}",
            f"CREATE EVENT `e{self._name()}` ON SCHEDULE AT '2037-01-01' {self._comment()} DO SELECT {text()}",
        ]
        if len(set(self._servers)) == 1:  # Unless the client uses UTF-8, each server garbles this label in its own way.
            label = self._quoted(self._name())
            statements.append(f"CREATE FUNCTION label() RETURNS ENUM({label}) {wide} NO SQL RETURN 1")
        if not is_awkward or set(self._servers) == {"mariadb"}:
            statements.append(f"CREATE VIEW `v{self._name()}` AS SELECT {text()} AS `a{self._name()}`")
        self._run(f"CREATE TABLE `{log}` (id INT, k INT, entry TEXT {wide})")
        for statement in statements:
            if self._chance(0.6):
                self._run(statement)

    def _distinct_words(self, charset: Charset, column_type: str) -> list[str]:
        """Returns six or more literals that the column tells apart, in its order."""
        self._run(f"CREATE TEMPORARY TABLE words (k {column_type} PRIMARY KEY, spelling BLOB)")
        # MySQL 8 stores partition values in UTF-8, and no server reveals which parenthesis of armscii8 it has stored.
        has_odd_codes = charset is BINARY or ("mysql8" not in self._servers and charset.name != "armscii8")
        count = 0
        while count < 7:
            value = self._value(charset, has_odd_codes=has_odd_codes)
            count += self._run(f"INSERT IGNORE INTO words VALUES ({value}, X'{value.encode().hex()}')")
        self._run("SELECT spelling FROM words ORDER BY k")
        words = [spelling.decode() for (spelling,) in self._cursor.fetchall()]
        self._run("DROP TEMPORARY TABLE words")
        return words

    def _as_bytes(self, charset: Charset, words: list[str]) -> list[str]:
        """Returns literals that mean the same as these on every connection."""
        self._run("SELECT " + ", ".join(f"HEX(CONVERT({word} USING {charset.name})) AS w" for word in words))
        return [f"_{charset.name} X'{digits.decode()}'" for digits in self._cursor.fetchone()]

    def _value(self, charset: Charset, prefix: str = "", is_label: bool = False, has_odd_codes: bool = True) -> str:
        """Returns a literal for a column in this character set, either as text or as bytes."""
        text = prefix + self._text(charset)
        data = text.encode(charset.codec)
        if charset.odd_codes and has_odd_codes and self._chance(0.4):
            data += self._random.choice(charset.odd_codes)
        elif self._chance(0.7) and (charset.name != "binary" or self._client is UTF8MB4):
            with suppress(UnicodeEncodeError):
                text.encode(self._client.codec)
                if self._client.name != "utf8" or max(text) <= "\uffff":
                    return self._quoted(text)
        return f"{'' if is_label else f'_{charset.name} '}X'{data.hex()}'"

    def _text(self, charset: Charset) -> str:
        # Whether a backslash is 0x5C or another code depends on the server in the Japanese character sets.
        awkward = [each for each in AWKWARD if each != "\\" or charset.name not in ("sjis", "ujis")]
        pieces = [self._random.choice(charset.letters), *self._random.sample([*awkward, *charset.letters], 2)]
        return "".join(self._random.sample(pieces, self._random.randint(1, 3)))

    def _name(self) -> str:
        return self._random.choice([letter for letter in self._client.letters if letter <= "\uffff"] + ["x"])

    def _comment(self) -> str:
        text = "".join(letter for letter in self._text(self._client) if letter <= "\uffff")  # Servers store no more.
        return f"COMMENT {self._quoted(text)}" if self._chance(0.5) else ""

    def _string_type(self, charset: Charset, kind: str = "VARCHAR") -> str:
        return "VARBINARY(20)" if charset is BINARY else f"{kind}(20) {self._collated(charset)}"

    def _collated(self, charset: Charset) -> str:
        if charset.name == "binary":
            return "CHARACTER SET binary"
        return f"CHARACTER SET {charset.name} COLLATE {charset.name}_{self._random.choice(charset.collations)}"

    def _quoted(self, text: str) -> str:
        return "'" + text.replace("\\", "\\\\").replace("'", "''") + "'"

    def _chance(self, probability: float) -> bool:
        return self._random.random() < probability

    def _connect(self, client: Charset) -> None:
        self._client = client
        self._run(f"SET NAMES {client.name} COLLATE {client.name}_{client.collations[0]}")

    def _run(self, statement: str) -> int:
        try:
            return int(self._cursor.execute(statement.encode(self._client.codec)))
        except Exception as error:
            error.add_note(f"in {self._client.name}: {statement}")
            raise
