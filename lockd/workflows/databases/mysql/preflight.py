"""Checks, without changing anything, that a MySQL or MariaDB database can be copied exactly."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

import pymysql

from lockd.workflows.databases.address import Address
from lockd.workflows.databases.connections import exists, quoted
from lockd.workflows.databases.fingerprint import listed
from lockd.workflows.databases.mysql import swap, tools
from lockd.workflows.databases.mysql.connection import Execute, copy_session, first_column, open_session, version_of
from lockd.workflows.databases.mysql.definers import (
    SET_DEFINER,
    Adoption,
    Origin,
    adopt,
    definer_privileges,
    known_accounts,
)
from lockd.workflows.databases.mysql.grants import Grants
from lockd.workflows.databases.mysql.literals import doubtful_labels, is_printed_exactly
from lockd.workflows.databases.mysql.objects import StoredObject, portable_mode
from lockd.workflows.databases.mysql.schema import Schema, read_schema
from lockd.workflows.databases.mysql.tables import MERGE_ENGINE, Table, portable_name
from lockd.workflows.databases.mysql.tokens import tokens
from lockd.workflows.steps import Failed

_TABLE_PRIVILEGES = ("SELECT", "INSERT", "DELETE", "CREATE", "DROP", "ALTER")
_OBJECT_PRIVILEGES = {
    "VIEW": ("CREATE VIEW", "SHOW VIEW"),
    "TRIGGER": ("TRIGGER", "LOCK TABLES"),
    "EVENT": ("EVENT",),
}
_ROUTINE_PRIVILEGES = ("CREATE ROUTINE", "ALTER ROUTINE")
_ONLY_IN_MARIADB = ("inet4", "inet6", "uuid")
_VARIABLES = (
    "disabled_storage_engines",
    "innodb_force_primary_key",
    "log_bin",
    "log_bin_trust_function_creators",
    "lower_case_table_names",
    "read_only",
    "sql_generate_invisible_primary_key",
    "sql_require_primary_key",
    "super_read_only",
    "system_versioning_insert_history",
)


@dataclass(frozen=True, slots=True)
class Inspection:
    """Holds the results of the checks. `objects` are the source's objects as they will be created on the target."""

    schema: Schema
    objects: Sequence[StoredObject]
    problems: Sequence[str]
    warnings: Sequence[str]


def inspect(source: Address, target: Address, scratch: Address, definer: str, needs_client: bool) -> Inspection:
    """Runs all checks for a copy into `scratch` that will then replace `target`."""
    schema = read_schema(source)
    readable = [item for item in schema.objects if item.statement]
    with open_session(source) as execute:
        grants = Grants(execute)
        problems = list(_source_problems(source, schema, grants))
        warnings = list(_omissions(execute, source, schema, grants))
    if not schema.version.is_mariadb:
        problems += _label_problems(source, schema)
    if needs_client:
        problems += _client_problems(source)
    with copy_session(target.location) as execute:
        grants = Grants(execute)
        origin = Origin.SAME_SERVER if source.location.resource == target.location.resource else Origin.OTHER_SERVER
        adoption = adopt(execute, grants, readable, target.name, origin, definer)
        former = Adoption()
        if not grants.missing(target.name, ["SELECT"]) and exists(target):
            former = swap.former_objects(target)
        # The target's present objects count too, because they are created again if the handover is undone.
        created = [*adoption.objects, *former.objects]
        rows = execute("SHOW VARIABLES WHERE Variable_name IN %s", _VARIABLES)
        variables = {name: str(value) for name, value in rows}
        problems += _missing_privileges(grants, target, scratch, created)
        problems += _definer_problems(execute, grants, target, adoption.objects, definer)
        problems += [f"{problem}; remove it, or set copy_definer" for problem in adoption.problems]
        problems += former.problems
        problems += _unsupported(execute, schema, adoption.objects, variables)
        problems += _restrictions(grants, schema, created, variables)
        problems += _incoming_foreign_keys(execute, target)
    if adoption.changes:
        warnings.append(f"On the target, {listed(adoption.changes)}")
    if former.changes:
        warnings.append(f"If the target has to be restored, its {listed(former.changes)}")
    return Inspection(schema, adoption.objects, problems, warnings)


def _source_problems(source: Address, schema: Schema, grants: Grants) -> Iterator[str]:
    if grants.missing(source.name, ["SELECT"]):
        grant = grants.statement(["SELECT"], f"{quoted(source.name)}.*")
        yield f"the source's user may not see all tables and columns: run {grant} on {source.location}"
    for item in schema.objects:
        if item.is_broken:
            yield f"the {item} refers to something that does not exist, or that its definer may not read"
    for table in schema.tables.values():
        if reason := _not_copyable(table):
            yield f"table {table.name} cannot be copied: {reason}"


def _not_copyable(table: Table) -> str:
    keys = [token.key for token in tokens(table.statement)]
    if table.name == swap.NOTES:
        return "lockd uses this name itself"
    if not table.has_rows and table.engine != MERGE_ENGINE:
        return f"the engine {table.engine} keeps its rows elsewhere"
    if "UNION" in keys and "." in keys[keys.index("UNION") :]:
        return "it merges tables of another database"
    if "DIRECTORY" in keys:
        return "it has a DATA DIRECTORY or INDEX DIRECTORY"
    if {"NEXTVAL", "LASTVAL", "SETVAL"} & set(keys):
        return "a column has a sequence as its default, which would still refer to the source"
    if any(column.generated == "period" and column.type != "timestamp" for column in table.columns):
        return "its history refers to transaction ids of the source server"
    return ""


def _omissions(execute: Execute, source: Address, schema: Schema, grants: Grants) -> Iterator[str]:
    """Warns of objects that are left out because the source's user may not read them, or not even list them."""
    unreadable = [item for item in schema.objects if not item.statement and not item.is_broken]
    kinds = {item.kind for item in unreadable}
    needed = grants.missing(source.name, ["TRIGGER", "EVENT"])
    hidden = [f"{privilege.lower()}s" for privilege in needed]
    if "VIEW" in kinds:
        needed.append("SHOW VIEW")
    advice = [grants.statement(needed, f"{quoted(source.name)}.*")] if needed else []
    listing = ("EXECUTE", *_ROUTINE_PRIVILEGES)
    grant = _grant_to_read_routines(execute, grants)
    lists_routines = not grant or len(grants.missing(source.name, listing)) < len(listing)
    if not lists_routines:
        hidden.append("routines")
    if grant and (not lists_routines or kinds - set(_OBJECT_PRIVILEGES)):
        advice.append(grant)
    left_out = [*map(str, unreadable), *([f"any {', '.join(hidden)}"] if hidden else [])]
    if left_out:
        yield (
            f"Not copied, because the source's user may not read them: {listed(left_out)}."
            f" To copy them, run {'; '.join(advice)}"
        )


def _grant_to_read_routines(execute: Execute, grants: Grants) -> str:
    """Returns the statement that lets the user read routines that others define, or "" if it already can."""
    version = version_of(execute)
    if version.is_mariadb or version.series < (8, 0):
        can_read = _succeeds(execute, "SELECT 1 FROM mysql.proc LIMIT 0")
        return "" if can_read else grants.statement(["SELECT"], "mysql.proc")
    return "" if grants.has_global("SELECT", "SHOW_ROUTINE") else grants.statement(["SHOW_ROUTINE"], "*.*")


def _label_problems(source: Address, schema: Schema) -> Iterator[str]:
    """Finds the ENUM and SET labels that MySQL prints inexactly, and which would therefore change in the copy."""
    doubtful = [
        (table.name, label)
        for table in schema.tables.values()
        for label in doubtful_labels(table.statement, [column.collation for column in table.columns])
    ]
    if not doubtful:
        return
    with copy_session(source) as execute:
        for table, label in doubtful:
            what = f"the label {label.printed} of column {table}.{label.column}"
            is_exact = is_printed_exactly(execute, table, label)
            if is_exact is None:
                grant = Grants(execute).statement(["CREATE TEMPORARY TABLES"], f"{quoted(source.name)}.*")
                yield f"{what} may contain a character that MySQL prints as ?: to let lockd check it, run {grant}"
            elif not is_exact:
                yield f"{what} contains a character, such as an emoji, that MySQL prints as ?: rename the label"


def _client_problems(source: Address) -> Iterator[str]:
    """Checks that the command-line client is installed, can log in to the source, and passes bytes unchanged."""
    try:
        with tools.querying(source, "SELECT X'FF095C0A'") as client:
            output = client.read()
            client.finish()
    except Failed as error:
        yield str(error)
        return
    if output != b"\xff\t\\\n\n":
        yield "the installed client alters the data that it reads: install the client of MariaDB 10 or MySQL 8"


def _missing_privileges(
    grants: Grants, target: Address, scratch: Address, objects: Sequence[StoredObject]
) -> Iterator[str]:
    needed = list(_TABLE_PRIVILEGES)
    for kind in sorted({item.kind for item in objects}):
        needed += _OBJECT_PRIVILEGES.get(kind, _ROUTINE_PRIVILEGES)
    beside = swap.prefix(target.name).replace("_", r"\_") + "%"
    for database, pattern in ((target.name, target.name), (scratch.name, beside)):
        if missing := grants.missing(database, dict.fromkeys(needed)):
            grant = grants.statement(missing, f"{quoted(pattern)}.*")
            yield f"the target's user lacks privileges: run {grant} on {target.location}"


def _definer_problems(
    execute: Execute, grants: Grants, target: Address, objects: Sequence[StoredObject], definer: str
) -> Iterator[str]:
    foreign = [item for item in objects if item.definer != grants.account]
    has_routines = any(item.kind not in _OBJECT_PRIVILEGES for item in foreign)
    if has_routines and (grant := _grant_to_read_routines(execute, grants)):
        yield f"the target's user may not read back the routines of other definers: run {grant}"
    if not any(item.definer == definer for item in foreign):
        return
    if not grants.has_global(*SET_DEFINER):
        version = version_of(execute)
        needed = "SET USER" if version.is_mariadb else "SET_ANY_DEFINER" if version.series >= (8, 2) else "SET_USER_ID"
        yield f"the target's user may not create objects for copy_definer: run {grants.statement([needed], '*.*')}"
    if grants.missing("mysql", ["SELECT"]):
        return  # The user cannot look at other accounts.
    if definer not in known_accounts(execute):
        yield f"the account {definer}, which copy_definer names, does not exist on the target server"
    elif missing := (account := Grants(execute, definer)).missing(target.name, definer_privileges(objects, definer)):
        yield f"copy_definer lacks privileges: run {account.statement(missing, f'{quoted(target.name)}.*')}"


def _unsupported(
    execute: Execute, schema: Schema, objects: Sequence[StoredObject], variables: Mapping[str, str]
) -> Iterator[str]:
    """Finds the collations, engines, types and modes that the target server does not have."""
    is_mariadb = version_of(execute).is_mariadb
    users = {portable_name(schema.collation): "the database's default"}
    for table in schema.tables.values():
        users.setdefault(table.collation, f"table {table.name}")
        for column in table.columns:
            users.setdefault(column.collation, f"column {table.name}.{column.name}")
    for item in objects:
        for collation in (item.collation, item.database_collation):
            users.setdefault(portable_name(collation), str(item))
    for collation, user in users.items():
        spellings = {collation, collation.replace("utf8mb3", "utf8")}
        if collation and not any(_accepts(execute, "collation_server", name) for name in spellings):
            yield f"the target server lacks the collation {collation} ({user}): convert the source to one that it has"
    for item in objects:
        if not _accepts(execute, "sql_mode", portable_mode(item.sql_mode, is_mariadb)):
            yield f"the target server does not support the sql_mode of {item}: {item.sql_mode}"
        if not _accepts(execute, "time_zone", item.time_zone):
            yield f"the target server lacks the time zone {item.time_zone} of {item}: load its time zone tables"
    engines = {engine.lower() for engine, support, *_ in execute("SHOW ENGINES") if support in ("YES", "DEFAULT")}
    engines -= {engine.strip() for engine in variables.get("disabled_storage_engines", "").lower().split(",")}
    foreign_types = ("json",) if is_mariadb else _ONLY_IN_MARIADB
    for table in schema.tables.values():
        if table.engine not in engines:
            yield f"the target server lacks the engine {table.engine} of table {table.name}"
        if table.kind == "SEQUENCE" and not is_mariadb:
            yield f"{table.name} is a sequence, which only MariaDB has"
        if table.is_versioned and "system_versioning_insert_history" not in variables:
            yield f"the history of the system-versioned table {table.name} can only be copied to MariaDB 10.11 or later"
        for column in table.columns:
            if column.type in foreign_types:
                yield f"the target server lacks the type {column.type} of column {table.name}.{column.name}"


def _restrictions(
    grants: Grants, schema: Schema, objects: Sequence[StoredObject], variables: Mapping[str, str]
) -> Iterator[str]:
    """Finds what the target server's configuration forbids."""
    enabled = {name for name, value in variables.items() if value not in ("OFF", "0", "")}
    may_write = grants.has_global("SUPER", "READ_ONLY ADMIN", "CONNECTION_ADMIN")
    if "super_read_only" in enabled or ("read_only" in enabled and not may_write):
        yield "the target server is read-only"
    if "log_bin" in enabled and "log_bin_trust_function_creators" not in enabled:
        advice = "set log_bin_trust_function_creators = 1 there"
        for item in objects:
            if item.kind == "FUNCTION" and not _is_safe_to_log(item):
                yield (
                    f"the target server has a binary log, and {item} is not declared DETERMINISTIC, NO SQL or"
                    f" READS SQL DATA: declare it so, or {advice}"
                )
            elif item.kind in ("FUNCTION", "TRIGGER") and not grants.has_global("SUPER"):
                grant = grants.statement(["SUPER"], "*.*")
                yield f"the target server has a binary log, so its user may not create {item}: {advice}, or run {grant}"
    key_rules = enabled & {"sql_require_primary_key", "sql_generate_invisible_primary_key", "innodb_force_primary_key"}
    for table in schema.tables.values():
        if variables.get("lower_case_table_names") == "1" and table.name != table.name.lower():
            yield f"the target server would rename table {table.name}, because it has lower_case_table_names = 1"
        applies = table.engine == "innodb" or "sql_require_primary_key" in key_rules
        if key_rules and applies and "index PRIMARY" not in table.parts:
            yield f"table {table.name} has no primary key, but the target server has {min(key_rules)} = ON"


def _is_safe_to_log(function: StoredObject) -> bool:
    return any(f"\n    {line}\n" in function.statement for line in ("DETERMINISTIC", "NO SQL", "READS SQL DATA"))


def _incoming_foreign_keys(execute: Execute, target: Address) -> list[str]:
    """Finds foreign keys from other databases to the target. They would follow its tables out of the target."""
    if version_of(execute).is_mariadb:  # Its standard view opens every table of the server, so InnoDB's is preferred.
        own = swap.in_innodb(target.name) + "/"
        query = "SELECT FOR_NAME FROM information_schema.INNODB_SYS_FOREIGN WHERE LEFT(REF_NAME, %s) = %s"
        with suppress(pymysql.err.Error):  # It needs the PROCESS privilege.
            referring = first_column(execute, query, len(own), own)
            return _lost_keys([name for name in referring if not name.startswith(own)])
    query = (
        "SELECT CONCAT(CONSTRAINT_SCHEMA, '/', TABLE_NAME) FROM information_schema.REFERENTIAL_CONSTRAINTS"
        " WHERE UNIQUE_CONSTRAINT_SCHEMA = %s AND CONSTRAINT_SCHEMA <> UNIQUE_CONSTRAINT_SCHEMA"
    )
    return _lost_keys(first_column(execute, query, target.name))


def _lost_keys(tables: Sequence[str]) -> list[str]:
    return [f"a foreign key of {table} refers to the target and would be lost: drop it first" for table in tables]


def _accepts(execute: Execute, variable: str, value: str) -> bool:
    """Returns whether the server accepts this value for a session variable, which is then reset."""
    accepted = _succeeds(execute, f"SET SESSION {variable} = %s", value)
    execute(f"SET SESSION {variable} = DEFAULT")
    return accepted


def _succeeds(execute: Execute, statement: str, *values: object) -> bool:
    try:
        execute(statement, *values)
    except pymysql.err.Error as error:
        if error.args[0] >= 2000 and error.args[0] < 3000:  # The connection failed, not the statement.
            raise
        return False
    return True
