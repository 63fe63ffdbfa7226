"""Tests the format of the datacheck file, and the messages for databases that fail a check."""

import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from sqlalchemy import text

from lockd.supervision.processes import Failure
from lockd.workflows import subprocesses
from lockd.workflows.databases import Address, connected, datachecks
from lockd.workflows.databases.datachecks import BadDatachecks, problems, read
from lockd.workflows.jobs.texts import fit_message
from lockd.workflows.steps import Failed
from tests.workflows.databases.making import make_empty

CHECKS = """\
- name: GenesHaveTranscripts
  groups: [core, corelike]
  expects: every gene has a transcript.
  no_rows: SELECT gene_id, name FROM gene LEFT JOIN transcript USING (gene_id) WHERE transcript_id IS NULL ORDER BY 1
- name: HasGenes
  groups: core
  expects: there are genes
  value: SELECT COUNT(*) FROM gene WHERE name LIKE 'b%'
  at_least: 1
  at_most: 2
- name: Release
  expects: the release is 100
  value: SELECT MAX(gene_id) + 96.0 FROM gene
  equals: 100
"""


@pytest.fixture(params=["sqlite", "mariadb"])
def database(request: pytest.FixtureRequest, tmp_path: Path, new_name: Callable[[], str]) -> Address:
    """Creates a database in which two of the four genes have a transcript."""
    on_disk = request.param == "sqlite"
    place = Address.of_location(f"sqlite:///{tmp_path}") if on_disk else request.getfixturevalue("mariadb")
    address = make_empty(place.with_name(new_name()))
    with connected(address, write=True) as connection:
        connection.execute(text("CREATE TABLE gene (gene_id INTEGER PRIMARY KEY, name VARCHAR(40))"))
        connection.execute(text("CREATE TABLE transcript (transcript_id INTEGER PRIMARY KEY, gene_id INTEGER)"))
        connection.execute(text("INSERT INTO gene VALUES (1, 'a'), (2, 'b'), (3, 'bc'), (4, 'tab\t')"))
        connection.execute(text("INSERT INTO transcript VALUES (1, 1), (2, 2), (3, 2)"))
    return address


def checks(folder: Path, content: str) -> tuple[datachecks.Datacheck, ...]:
    path = folder / "checks.yml"
    path.write_text(content)
    return read(path)


def test_failed_datacheck_reports_what_it_expected_and_what_it_found(database: Address, tmp_path: Path) -> None:
    found = checks(tmp_path, CHECKS)
    (problem,) = problems(database, found, ["core"])
    rows = "found 2 offending rows, such as gene_id 3, name bc; gene_id 4, name tab\\t"
    assert problem == f"GenesHaveTranscripts expects that every gene has a transcript: {rows}"
    with connected(database, write=True) as connection:
        connection.execute(text("INSERT INTO transcript VALUES (4, 3), (5, 4)"))
    assert problems(database, found, ["core"]) == []
    with connected(database, write=True) as connection:
        connection.execute(text("DELETE FROM gene"))
    assert problems(database, found, ["core"]) == [
        "HasGenes expects that there are genes: it is 0 instead of at least 1 and at most 2",
        "Release expects that the release is 100: it is empty instead of 100",
    ]


def test_only_datachecks_in_the_requested_group_or_in_no_group_are_run_on_a_database(
    database: Address, tmp_path: Path
) -> None:
    asked: list[None] = []
    found = checks(tmp_path, CHECKS)
    assert len(problems(database, found, ["corelike"], lambda: asked.append(None))) == 1
    assert len(asked) == 4  # before and after each query
    assert problems(database, found, ["variation"]) == []


def test_datacheck_reports_a_query_that_fails_or_times_out(database: Address, tmp_path: Path) -> None:
    endless = (
        "WITH RECURSIVE n AS (SELECT 1 AS i UNION ALL SELECT i + 1 FROM n WHERE i < 100000000) SELECT COUNT(*) FROM n"
        if database.engine == "sqlite"
        else "SELECT COUNT(*) FROM seq_1_to_100000000000 WHERE seq % 7 = 3"
    )
    found = checks(
        tmp_path,
        f"""\
- {{name: A, expects: "x", no_rows: SELECT * FROM exon}}
- {{name: B, expects: "x", value: "{endless}", at_least: 0, seconds: 0.2}}
- {{name: C, expects: "x", no_rows: DELETE FROM gene}}
- {{name: D, expects: "x", value: SAVEPOINT a, equals: 0}}
""",
    )
    missing, slow, writing, no_query = problems(database, found, [])
    assert "the query fails" in missing
    assert "exon" in missing
    assert slow == "B expects that x: the query did not finish within 0.2 s"
    assert "the query fails" in writing
    assert no_query == "D expects that x: the query fails: the statement returns no result set"
    with connected(database) as connection:
        assert connection.scalar(text("SELECT COUNT(*) FROM gene")) == 4


@pytest.mark.slow
def test_datacheck_that_runs_an_external_program_fails_if_the_program_fails_or_times_out(
    database: Address, tmp_path: Path
) -> None:
    program = tmp_path / "check"
    program.write_text(
        f"#!{sys.executable}\n"
        "import os, sys\n"
        "uri = sys.stdin.readline().strip()\n"
        "print(os.environ['DATABASE'], 'is', sys.argv[1], os.environ['DATABASE_URI'] == uri, uri)\n"
        "sys.exit(int(sys.argv[2]))\n"
    )
    program.chmod(0o755)
    found = checks(
        tmp_path,
        """\
- {name: A, expects: x, command: [./check, bad, "1"]}
- {name: B, expects: x, command: [./check, good, "0"]}
- {name: C, expects: x, command: [sleep, "60"], seconds: 0.1}
- {name: D, expects: x, command: ["false"]}
""",
    )
    same = database.engine == "sqlite"  # a SQLite URI has no password
    assert problems(database, found, []) == [
        f"A expects that x: {database.name} is bad {same} {database.safe_uri.replace('@', ':***@')}",
        "C expects that x: sleep did not finish within 0.1 s",
        "D expects that x: false exited with 1 and no output",
    ]
    with pytest.raises(Failed, match="nowhere"):
        problems(database, checks(tmp_path, "- {name: A, expects: x, command: [./nowhere]}"), [])


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        ("", "must be a list of datachecks"),
        ("a: b", "must be a list of datachecks"),
        ("- a", "datacheck number 1: it must have exactly one of no_rows, value, command"),
        ("- {name: A, no_rows: x}", "datacheck A: expects is missing"),
        ("- {expects: x, no_rows: x}", "datacheck number 1: name is missing"),
        ("- {name: A, expects: x, sql: x}", "datacheck A: sql is not a field; the fields are name, groups"),
        ("- {name: A, expects: x, no_rows: x, value: y}", "but has no_rows and value"),
        ("- {name: A, expects: x, value: x}", "value requires at least one of equals, at_least, at_most"),
        ("- {name: A, expects: x, no_rows: x, at_least: 1}", "these require value"),
        ("- {name: A, expects: x, value: x, at_least: many}", "at_least must be a number"),
        ("- {name: A, expects: x, command: x}", "command must be a list"),
        ("- {name: A, expects: x, command: []}", "command is empty"),
        ("- {name: A, expects: x, no_rows: x, seconds: 0}", "seconds is 0"),
        ("- {name: A, expects: x, no_rows: x}\n- {name: A, expects: x, no_rows: x}", "2 datachecks called A"),
        ("- {name: A\n", "line 2"),
    ],
)
def test_invalid_file_error_names_the_datacheck_and_field(tmp_path: Path, content: str, reason: str) -> None:
    with pytest.raises(BadDatachecks) as refused:
        checks(tmp_path, content)
    assert str(tmp_path / "checks.yml") in str(refused.value)
    assert reason in str(refused.value)


def test_missing_datacheck_file_is_named_in_the_error(tmp_path: Path) -> None:
    with pytest.raises(BadDatachecks, match=r"nowhere\.yml: No such file"):
        read(tmp_path / "nowhere.yml")


@pytest.mark.parametrize(
    ("query", "problem"),
    [
        ("SELECT gene_id FROM gene ORDER BY 1", "it is 4 instead of at most 3 in row 4"),
        ("SELECT gene_id FROM gene ORDER BY 1 DESC", "it is 4 instead of at most 3"),
        ("SELECT NULLIF(gene_id, 2) FROM gene ORDER BY gene_id", "it is empty instead of at most 3 in row 2"),
        ("SELECT gene_id FROM gene WHERE gene_id > 9", "it is empty instead of at most 3"),
        (
            "SELECT MIN(gene_id), MAX(gene_id) FROM gene",
            "the query returns 2 columns; select only the value to compare",
        ),
        ("SELECT gene_id FROM gene ORDER BY 1 LIMIT 1", ""),
        ("SELECT COUNT(*) FROM transcript GROUP BY gene_id", ""),
    ],
)
def test_value_is_checked_in_every_row(database: Address, tmp_path: Path, query: str, problem: str) -> None:
    found = checks(tmp_path, f"- {{name: A, expects: x, value: '{query}', at_most: 3}}")
    assert problems(database, found, []) == ([f"A expects that x: {problem}"] if problem else [])


@pytest.mark.parametrize("database", ["mariadb"], indirect=True)
def test_every_result_set_of_a_procedure_is_checked(database: Address, tmp_path: Path) -> None:
    with connected(database, write=True) as connection:
        connection.exec_driver_sql(
            "CREATE PROCEDURE above(n INT) BEGIN SELECT 1 LIMIT 0; SELECT name FROM gene WHERE gene_id = n; END"
        )
    found = checks(
        tmp_path, "- {name: A, expects: x, no_rows: CALL above(1)}\n- {name: B, expects: x, no_rows: CALL above(9)}"
    )
    assert problems(database, found, []) == ["A expects that x: found 1 offending row, such as name a"]


def test_rows_beyond_the_limit_are_not_counted(database: Address, tmp_path: Path) -> None:
    found = checks(
        tmp_path, "- {name: A, expects: x, no_rows: 'SELECT 1 AS n FROM gene a, gene b, gene c, gene d, gene e'}"
    )
    assert problems(database, found, []) == [
        "A expects that x: found more than 1000 offending rows, such as n 1; n 1; n 1"
    ]


def with_query(field: str, query: str) -> str:
    return (
        f"- name: A\n  expects: x\n  {field}: " + query.replace("\n", "\n    ") + "\n  equals: 1" * (field == "value")
    )


@pytest.mark.parametrize("field", ["no_rows", "value"])
@pytest.mark.parametrize(
    "query",
    [
        ">\nSELECT 1 WHERE a -- unnamed\nOR b",
        ">\nSELECT 1 WHERE a # unnamed\nOR b",
        ">\nSELECT 1 WHERE a -- it's unnamed\nOR b\n  OR c = 'x'",
        "SELECT 1 WHERE a --\nOR b",
        '"SELECT 1 WHERE a -- unnamed\nOR b"',
        ">\nSELECT 1 WHERE a = 'it\\'s' -- unnamed\nOR b = 'x'",
        ">\nSELECT 1 WHERE a = '\\' -- unnamed\nOR b = 'x'",
    ],
)
def test_comment_that_would_hide_a_part_of_its_query_is_refused(tmp_path: Path, field: str, query: str) -> None:
    with pytest.raises(BadDatachecks, match="datacheck A: YAML joins the lines"):
        checks(tmp_path, with_query(field, query))


@pytest.mark.parametrize(
    "query",
    [
        "|\nSELECT name FROM gene WHERE gene_id = 1 -- the first\nOR gene_id = 2",
        ">\nSELECT name FROM gene\nWHERE gene_id < 3 -- the first two",
        ">\nSELECT name FROM gene WHERE gene_id = 1 -- the first\n  OR gene_id = 2",
        ">\nSELECT name FROM gene WHERE gene_id = 1 /* the first -- and\nthe second */\nOR gene_id = 2",
        ">\nSELECT name AS `--` FROM gene WHERE name NOT IN ('--', '#', '/*')\nAND gene_id < 3",
        "SELECT name FROM gene WHERE gene_id < 3  # a comment of YAML",
    ],
)
def test_harmless_comment_is_accepted(database: Address, tmp_path: Path, query: str) -> None:
    [problem] = problems(database, checks(tmp_path, with_query("no_rows", query)), [])
    assert "found 2 offending rows" in problem


def test_comment_that_never_ends_fails_its_check(database: Address, tmp_path: Path) -> None:
    found = checks(
        tmp_path, with_query("no_rows", "|\nSELECT name FROM gene WHERE gene_id = 0 /* none\nOR gene_id = 1")
    )
    [problem] = problems(database, found, [])
    assert ("never ends" if database.engine == "sqlite" else "error in your SQL syntax") in problem


def test_string_with_a_backslash_starts_no_comment(database: Address, tmp_path: Path) -> None:
    strings = r"'\', '/*'" if database.engine == "sqlite" else r"'it\'s /*'"
    found = checks(tmp_path, with_query("no_rows", f"|\nSELECT name FROM gene WHERE name IN ({strings})"))
    assert problems(database, found, []) == []


@pytest.mark.slow
@pytest.mark.parametrize("database", ["sqlite"], indirect=True)
@pytest.mark.parametrize(("script", "passes"), [("sleep 3000 &", False), ("true & wait", True)])
def test_command_passes_only_if_its_background_work_has_ended(
    database: Address, tmp_path: Path, script: str, passes: bool
) -> None:
    found = checks(tmp_path, f"- {{name: A, expects: x, command: [sh, -c, '{script}']}}")
    reasons = [each.partition(" (pid")[0] for each in problems(database, found, [])]
    assert reasons == ([] if passes else ["A expects that x: sh exited with 0, but left `sleep 3000`"])


@pytest.mark.parametrize("database", ["sqlite"], indirect=True)
def test_command_fails_if_its_background_work_has_failed(database: Address, tmp_path: Path, monkeypatch) -> None:
    result = subprocesses.CommandResult(0, "", "", background_failure=Failure(7, 3, "gzip"))
    monkeypatch.setattr(subprocesses, "run", lambda *_, **__: result)
    found = checks(tmp_path, "- {name: A, expects: x, command: [sh]}")
    (problem,) = problems(database, found, [])
    assert "sh exited with 0, but its background process `gzip` (pid 7) then ended with exit status 3. If" in problem


@pytest.mark.parametrize("database", ["sqlite"], indirect=True)
@pytest.mark.parametrize("ending", [{"status": 1}, {"status": -15, "has_timed_out": True}], ids=["fails", "times out"])
def test_failed_command_shows_the_end_of_both_streams(database: Address, tmp_path: Path, monkeypatch, ending) -> None:
    stdout, stderr = "ok\n" * 9000 + "2 genes lack a name\n", "slow\n" * 9000 + "cannot read ftp://ada:S3cret@x/\n"
    result = subprocesses.CommandResult(stdout=stdout, stderr=stderr, **ending)
    monkeypatch.setattr(subprocesses, "run", lambda *_, **__: result)
    kept: list[str] = []
    found = checks(tmp_path, "- {name: A, expects: x, command: [sh]}")
    (problem,) = problems(database, found, [], on_output=kept.append)
    assert "ok 2 genes lack a name; on stderr: …" in problem
    assert problem.endswith("slow cannot read ftp://ada:***@x/")
    assert [(lines[0], lines[-1]) for lines in map(str.splitlines, kept)] == [
        ("A wrote to stdout:", "2 genes lack a name"),
        ("A wrote to stderr:", "cannot read ftp://ada:***@x/"),
    ]
    assert list(map(fit_message, kept)) == kept


@pytest.mark.parametrize("word", ["$HOME/genes", "~/genes", "./check_$DATABASE"])
def test_command_with_a_variable_is_refused_unless_it_is_a_shells_script(tmp_path: Path, word: str) -> None:
    with pytest.raises(BadDatachecks, match="but no shell runs it"):
        checks(tmp_path, f"- {{name: A, expects: x, command: [check, '{word}']}}")
    assert checks(tmp_path, f"- {{name: A, expects: x, command: [sh, -c, '{word}']}}")


@pytest.mark.parametrize("database", ["sqlite"], indirect=True)
def test_query_that_writes_to_a_sqlite_file_fails_even_if_it_returns_rows(database: Address, tmp_path: Path) -> None:
    found = checks(tmp_path, "- {name: A, expects: x, no_rows: DELETE FROM gene RETURNING gene_id}")
    (problem,) = problems(database, found, [])
    with connected(database) as connection:
        assert connection.scalar(text("SELECT COUNT(*) FROM gene")) == 4
    assert "the query fails" in problem
