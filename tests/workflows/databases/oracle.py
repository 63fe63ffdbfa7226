"""Observes how a MySQL or MariaDB database behaves, so that a copy can be judged without any of lockd's code.

It never reads a CREATE statement. It inserts rows, so a database can be observed only once.
"""

from collections.abc import Mapping, Sequence
from typing import Any

import pymysql
from pymysql.converters import encoders

_DESCRIPTIONS = {
    "TABLES": "TABLE_NAME, TABLE_COMMENT",
    "COLUMNS": "TABLE_NAME, COLUMN_NAME, COLUMN_COMMENT, REPLACE(COLLATION_NAME, 'utf8mb3', 'utf8')",
    "STATISTICS": "TABLE_NAME, INDEX_NAME, INDEX_COMMENT",
    "ROUTINES": "ROUTINE_NAME, ROUTINE_COMMENT",
    "TRIGGERS": "TRIGGER_NAME, EVENT_OBJECT_TABLE",
    "EVENTS": "EVENT_NAME, EVENT_COMMENT",
}
_PARTITIONS = "TABLE_NAME, PARTITION_NAME, PARTITION_COMMENT"
_LABELS_MAX = 4


def connect(port: int, user: str, password: str, database: str | None = None) -> Any:
    """Opens a connection on which every value in a result is bytes or None."""
    options = {"autocommit": True, "use_unicode": False, "conv": encoders, "charset": "utf8mb4"}
    return pymysql.connect(host="127.0.0.1", port=port, user=user, password=password, database=database, **options)


class Oracle:
    """Observes the current database of a connection from connect()."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection

    def observe(self, keys: Mapping[str, Sequence[str]]) -> dict[str, object]:
        """Returns all observations by name. `keys` are the values to try in the column `k` of each table."""
        self._query("FLUSH TABLES")
        self._query("SET sql_mode = 'STRICT_ALL_TABLES'")
        found: dict[str, object] = {view: self._listed(view, fields) for view, fields in _DESCRIPTIONS.items()}
        found["PARTITIONS"] = [row for row in self._listed("PARTITIONS", _PARTITIONS) if row[1]]
        for name, kind in self._listed("TABLES", "TABLE_NAME, TABLE_TYPE"):
            if kind == "VIEW":
                found[f"view {name}"] = self._query(f"SELECT * FROM `{name}`")
            else:
                found |= {f"{what} of {name}": seen for what, seen in self._table(name, keys.get(name, ["1"])).items()}
        for name, kind in self._listed("ROUTINES", "ROUTINE_NAME, ROUTINE_TYPE"):
            found[f"routine {name}"] = self._query(f"SELECT `{name}`()" if kind == "FUNCTION" else f"CALL `{name}`()")
        return found

    def _table(self, table: str, keys: Sequence[str]) -> dict[str, object]:
        checked = self._query(f"CHECK TABLE `{table}` EXTENDED")
        assert [row[2:] for row in checked if row[2] != b"warning"] == [(b"status", b"OK")], checked
        columns = [row[1:] for row in self._listed("COLUMNS", "TABLE_NAME, COLUMN_NAME, DATA_TYPE") if row[0] == table]
        select = f"SELECT {', '.join(f'HEX(CAST(`{name}` AS BINARY))' for name, _ in columns)} FROM `{table}`"
        found = {"the rows": self._by_partition(table, select)}
        for number, digits, charset in self._query(f"SELECT id, HEX(k), CHARSET(k) FROM `{table}`"):
            key = f"_{charset.decode()} X'{digits.decode()}'"
            search = f"SELECT 1 FROM `{table}` WHERE id = {int(number)} AND k = {key}"
            assert self._query(search), f"{search} finds nothing"
        inserts = [f"(id, k) VALUES ({number}, {key})" for number, key in enumerate(keys)]
        for name, kind in columns:
            for index in range(_LABELS_MAX if kind in ("enum", "set") else 0):
                label = index + 1 if kind == "enum" else 1 << index
                inserts.append(f"(id, k, `{name}`) VALUES (1, {keys[min(1, len(keys) - 1)]}, {label})")
        accepted = {insert: self._succeeds(f"INSERT INTO `{table}` {insert}") for insert in inserts}
        return {**found, "the inserts": accepted, "the new rows": self._by_partition(table, select)}

    def _by_partition(self, table: str, select: str) -> dict[str, object]:
        listed = self._listed("PARTITIONS", "TABLE_NAME, COALESCE(SUBPARTITION_NAME, PARTITION_NAME)")
        clauses = [f"PARTITION (`{name}`)" if name else "" for owner, name in listed if owner == table]
        return {clause: sorted(self._query(f"{select} {clause}"), key=repr) for clause in clauses}

    def _listed(self, view: str, fields: str) -> list[tuple[str, ...]]:
        schema = f"{view[:-1] if view in ('ROUTINES', 'TRIGGERS', 'EVENTS') else 'TABLE'}_SCHEMA"
        rows = self._query(f"SELECT {fields} FROM information_schema.{view} WHERE {schema} = DATABASE()")
        return sorted(tuple((value or b"").decode().removeprefix("binary") for value in row) for row in rows)

    def _succeeds(self, statement: str) -> bool:
        try:
            self._query(statement)
        except pymysql.err.Error:
            return False
        return True

    def _query(self, statement: str) -> list[tuple[Any, ...]]:
        with self._connection.cursor() as cursor:
            cursor.execute(statement)
            return list(cursor.fetchall())
