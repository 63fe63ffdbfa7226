"""Creates a MariaDB database with every kind of object, and describes a database for comparison with its copy."""

from lockd.workflows.databases import Address, connected
from lockd.workflows.databases.connections import quoted
from lockd.workflows.databases.mysql.connection import open_session
from lockd.workflows.databases.mysql.tools import run

EVERYTHING = r"""
CREATE TABLE gene (
  gene_id INT AUTO_INCREMENT PRIMARY KEY, name VARCHAR(40) CHARACTER SET latin1 NOT NULL, picture LONGBLOB,
  shown VARCHAR(90) GENERATED ALWAYS AS (CONCAT('gene ', name)) VIRTUAL, made TIMESTAMP NULL, bits BIT(5), ratio DOUBLE,
  UNIQUE KEY (name)) ENGINE=InnoDB AUTO_INCREMENT=4711 COMMENT 'it''s `odd`;\n-- really';
SET sql_mode = '';
INSERT INTO gene (name, picture, made, bits, ratio) VALUES
  ('BRCA2', 0x00ff5c270a0d1a22, '0000-00-00 00:00:00', b'10101', 0.1), ('ä', '', NULL, NULL, 1e-300),
  ('\\! touch /tmp/never', 'DELIMITER //\n', '2020-10-25 00:30:00', b'0', -0.0);
CREATE TABLE exon (
  exon_id INT AUTO_INCREMENT PRIMARY KEY, gene_id INT, also INT,
  CONSTRAINT exon_of_gene FOREIGN KEY (gene_id) REFERENCES gene (gene_id) ON DELETE CASCADE,
  FOREIGN KEY (also) REFERENCES gene (gene_id)) ENGINE=InnoDB;
INSERT INTO exon (gene_id) VALUES (4711), (4712);
CREATE TABLE `select` (`a b` INT, KEY (`a b`)) ENGINE=MyISAM CHARACTER SET utf8mb4 COLLATE utf8mb4_bin;
INSERT INTO `select` VALUES (1), (2), (NULL);
CREATE TABLE `100%` (
  `a%s` FLOAT, b FLOAT, at GEOMETRY, ip INET6, shown INT AS (1 + 1), name CHAR(9) CHARACTER SET latin1, bits BIT(9));
INSERT INTO `100%` (`a%s`, b, at, ip, name, bits) VALUES
  (0.1, 0.12345678, POINT(1, 0.1), '::1', 'ä', b'100000001'), (NULL, 16777217, NULL, NULL, NULL, NULL);
CREATE TABLE older (id INT AUTO_INCREMENT PRIMARY KEY, what TEXT CHARACTER SET cp1251);
INSERT INTO older (what) VALUES ('день'), (CONVERT(UNHEX('98') USING cp1251));
CREATE TABLE log (what TEXT) ENGINE=Aria;
CREATE SEQUENCE numbers START WITH 7;
DO NEXTVAL(numbers);
DELIMITER //
CREATE FUNCTION twice(n INT) RETURNS INT DETERMINISTIC BEGIN DECLARE m INT; SET m = n * 2; RETURN m; END//
CREATE PROCEDURE tidy() COMMENT 'äöü' BEGIN DELETE FROM log; END//
CREATE TRIGGER gene_added AFTER INSERT ON gene FOR EACH ROW BEGIN INSERT INTO log VALUES (NEW.name); END//
CREATE TRIGGER exon_gone AFTER DELETE ON exon FOR EACH ROW INSERT INTO log VALUES ('exon; gone')//
CREATE EVENT nightly ON SCHEDULE EVERY 1 DAY DO BEGIN CALL tidy(); END//
DELIMITER ;
CREATE VIEW a_view_of_z AS SELECT 1 AS twice;
CREATE VIEW z_view AS SELECT gene_id, twice(gene_id) AS twice, 'it''s `x`.' AS quote FROM gene;
CREATE OR REPLACE VIEW a_view_of_z AS SELECT twice FROM z_view;
CREATE SQL SECURITY INVOKER VIEW elsewhere AS
  SELECT g.name, s.SCHEMA_NAME FROM gene g JOIN information_schema.SCHEMATA s ON s.SCHEMA_NAME = 'sys';
"""

_SHOWN = {
    "TABLE": "SELECT TABLE_NAME FROM information_schema.TABLES"
    " WHERE TABLE_SCHEMA = DATABASE() AND TABLE_TYPE = 'BASE TABLE'",
    "VIEW": "SELECT TABLE_NAME FROM information_schema.VIEWS WHERE TABLE_SCHEMA = DATABASE()",
    "TRIGGER": "SELECT TRIGGER_NAME FROM information_schema.TRIGGERS WHERE TRIGGER_SCHEMA = DATABASE()",
    "FUNCTION": "SELECT ROUTINE_NAME FROM information_schema.ROUTINES"
    " WHERE ROUTINE_SCHEMA = DATABASE() AND ROUTINE_TYPE = 'FUNCTION'",
    "PROCEDURE": "SELECT ROUTINE_NAME FROM information_schema.ROUTINES"
    " WHERE ROUTINE_SCHEMA = DATABASE() AND ROUTINE_TYPE = 'PROCEDURE'",
    "EVENT": "SELECT EVENT_NAME FROM information_schema.EVENTS WHERE EVENT_SCHEMA = DATABASE()",
}


def create(address: Address, script: str = EVERYTHING, default: str = "CHARACTER SET latin1") -> Address:
    with open_session(address.location) as execute:
        execute(f"CREATE DATABASE {quoted(address.name)} {default}")
    run(address, script.encode())
    return address


def described(address: Address) -> dict[str, object]:
    """Returns all definitions in a database, and a checksum of each table's rows."""
    found: dict[str, object] = {}
    with open_session(address) as execute:
        found["default"] = execute("SELECT @@character_set_database, @@collation_database")[0]
        for kind, query in _SHOWN.items():
            for (name,) in execute(query):
                (row,) = execute(f"SHOW CREATE {kind} {quoted(name)}")
                # A trigger's description includes its creation time, which differs in a copy.
                found[f"{kind} {name}"] = [
                    str(value).replace(quoted(address.name), "HERE")
                    for value in (row[:-1] if kind == "TRIGGER" else row)
                ]
                if kind == "TABLE":
                    found[f"rows of {name}"] = execute(f"CHECKSUM TABLE {quoted(name)}")[0][1]
    return found


def rows(address: Address, query: str) -> list[tuple[object, ...]]:
    """Returns the result of a query. For a server, a percent sign is written twice."""
    if address.engine == "mysql":  # connected() would set up a new engine, which takes longer than the query.
        with open_session(address) as execute:
            return list(execute(query % ()))
    with connected(address) as connection:
        return [tuple(row) for row in connection.exec_driver_sql(query)]
