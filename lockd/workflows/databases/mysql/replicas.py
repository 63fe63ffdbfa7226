"""Finds out whether other servers repeat a server's statements.

SHOW REPLICAS is of no use here. MariaDB documents that it omits replicas without `report_host`, and on MySQL it needs
a privilege that also reveals every change of every database.
"""

from lockd.workflows.databases.mysql import galera
from lockd.workflows.databases.mysql.connection import Execute, first_column, version_of
from lockd.workflows.databases.mysql.grants import Grants


def evidence(execute: Execute) -> str:
    """Says why the server of a copy_session() may have replicas, or returns "" if it has none."""
    if galera.is_member(execute):
        return "it is in a Galera cluster"
    if first_column(execute, "SELECT @@log_bin") == ["0"]:
        return ""
    if version_of(execute).is_mariadb:
        # The second counts past connections too, and so reveals a replica that is stopped at the moment.
        counts = execute("SHOW GLOBAL STATUS WHERE Variable_name IN ('Slaves_connected', 'Slave_connections')")
        return "" if {count for _, count in counts} == {"0"} else "a replica has connected to it since it started"
    if any(name for _, name in execute("SHOW VARIABLES LIKE 'group_replication_group_name'")):
        return "it uses Group Replication"
    if not (grants := Grants(execute)).has_global("PROCESS"):  # The list would only have the user's own connections.
        grant = grants.statement(["PROCESS"], "*.*")
        return f"its user cannot see whether it has replicas. If it has none, run {grant} there"
    commands = (command for _id, _user, _host, _database, command, *_ in execute("SHOW PROCESSLIST"))
    return "it has a replica" if any(command.startswith("Binlog Dump") for command in commands) else ""
