"""A small eHive pipeline for tests, with the tables that lockd uses and lookup files that refer to it.

tests/suites/ehive compares it with a real eHive.
"""

import json
import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Any

from sqlalchemy import URL, Connection, Engine, NullPool, create_engine, text

from lockd.workflows.databases import Address, connected
from lockd.workflows.event import Settings

REAL = Path(os.environ.get("ENSEMBL_DATA", os.devnull))
"""The folder with the lookup files and the eHive database that come with Ensembl's own services."""
NO_REAL = "ENSEMBL_DATA names no folder with files of Ensembl's services"

SLEEP = "import json, os, sys, time; open(json.load(sys.stdin)['file'], 'w').write(str(os.getpid())); time.sleep(1000)"
COUNT = """
cd $(cat | sed 's/.*"folder": "\\([^"]*\\)".*/\\1/')
touch $EVENT_GENOME.runs
for turn in $(seq 200); do [ -e met ] || [ $(ls *.runs | wc -l) -gt 1 ] && break; sleep 0.1; done
touch met; sleep 0.3; ls *.runs | wc -l; rm $EVENT_GENOME.runs
"""
ANALYSES = ("dump_dna", "dump_peptide", "part", "merge")

_TABLES = """
CREATE TABLE hive_meta (meta_key VARCHAR(255) PRIMARY KEY, meta_value TEXT);
CREATE TABLE analysis_base (analysis_id INTEGER PRIMARY KEY {counts}, logic_name VARCHAR(255) NOT NULL UNIQUE);
CREATE TABLE analysis_stats (
    analysis_id INTEGER PRIMARY KEY, status VARCHAR(20) NOT NULL DEFAULT 'EMPTY',
    total_job_count INTEGER NOT NULL DEFAULT 0, semaphored_job_count INTEGER NOT NULL DEFAULT 0,
    ready_job_count INTEGER NOT NULL DEFAULT 0, done_job_count INTEGER NOT NULL DEFAULT 0,
    failed_job_count INTEGER NOT NULL DEFAULT 0
);
CREATE TABLE job (
    job_id INTEGER PRIMARY KEY {counts}, prev_job_id INTEGER, analysis_id INTEGER NOT NULL, input_id CHAR(255) NOT NULL,
    param_id_stack CHAR(64) NOT NULL DEFAULT '', accu_id_stack CHAR(64) NOT NULL DEFAULT '',
    status VARCHAR(20) NOT NULL DEFAULT 'READY', retry_count INTEGER NOT NULL DEFAULT 0,
    when_completed TIMESTAMP NULL, runtime_msec INTEGER, controlled_semaphore_id INTEGER, role_id INTEGER,
    UNIQUE (input_id, param_id_stack, accu_id_stack, analysis_id)
);
CREATE TABLE semaphore (
    semaphore_id INTEGER PRIMARY KEY {counts}, local_jobs_counter INTEGER DEFAULT 0,
    remote_jobs_counter INTEGER DEFAULT 0, dependent_job_id INTEGER UNIQUE, dependent_semaphore_url VARCHAR(255)
);
CREATE TABLE analysis_data (
    analysis_data_id INTEGER PRIMARY KEY {counts}, md5sum CHAR(32) NOT NULL, data TEXT NOT NULL
);
CREATE TABLE log_message (
    log_message_id INTEGER PRIMARY KEY {counts}, job_id INTEGER, msg TEXT, message_class VARCHAR(20) DEFAULT 'INFO',
    when_logged TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP
);
CREATE TABLE role (role_id INTEGER PRIMARY KEY {counts}, worker_id INTEGER NOT NULL, when_finished TIMESTAMP NULL);
CREATE TABLE analysis_ctrl_rule (condition_analysis_url VARCHAR(255) NOT NULL, ctrled_analysis_id INTEGER NOT NULL);
CREATE TABLE dataflow_rule (dataflow_rule_id INTEGER PRIMARY KEY, from_analysis_id INTEGER NOT NULL);
CREATE TABLE dataflow_target (source_dataflow_rule_id INTEGER NOT NULL, to_analysis_url VARCHAR(255) NOT NULL);
INSERT INTO dataflow_rule VALUES (1, 1), (2, 1);
INSERT INTO dataflow_target VALUES (1, 'part'), (2, 'merge');
CREATE TABLE result (job_id INTEGER PRIMARY KEY, output TEXT);
CREATE TABLE job_progress (job_progress_id INTEGER PRIMARY KEY {counts}, job_id INTEGER NOT NULL, message TEXT)
"""
_KEYS = """
ALTER TABLE job ADD FOREIGN KEY (prev_job_id) REFERENCES job(job_id) ON DELETE CASCADE;
ALTER TABLE semaphore ADD FOREIGN KEY (dependent_job_id) REFERENCES job(job_id) ON DELETE CASCADE;
ALTER TABLE job ADD FOREIGN KEY (controlled_semaphore_id) REFERENCES semaphore(semaphore_id) ON DELETE CASCADE;
ALTER TABLE log_message ADD FOREIGN KEY (job_id) REFERENCES job(job_id) ON DELETE CASCADE
"""


@cache
def _server(host: str, port: int, user: str, password: str) -> Engine:
    url = URL.create("mysql+pymysql", user, password, host, port, query={"ssl_disabled": "true"})
    return create_engine(url, poolclass=NullPool)


@contextmanager
def writing(address: Address) -> Iterator[Connection]:
    """Opens a transaction in a pipeline, as eHive would. On a server, this costs a fraction of connected()."""
    if address.engine == "sqlite":
        with connected(address, write=True) as connection:
            yield connection
    else:
        with _server(address.host, address.port, address.user, address.password).begin() as connection:
            connection.exec_driver_sql(f"USE {address.name}")
            yield connection


class Hive:
    """An eHive pipeline, whose tables are created in an existing empty database.

    The analysis `dump_dna` flows into the fan `part` and the funnel `merge`.
    """

    def __init__(self, address: Address) -> None:
        self.address = address
        is_sqlite = address.engine == "sqlite"
        tables = _TABLES.format(counts="AUTOINCREMENT" if is_sqlite else "AUTO_INCREMENT")
        with writing(address) as connection:
            for statement in (tables if is_sqlite else f"{tables};{_KEYS}").split(";"):
                connection.execute(text(statement))
            for id, name in enumerate(ANALYSES, 1):
                connection.execute(text("INSERT INTO analysis_base VALUES (:id, :name)"), {"id": id, "name": name})
                connection.execute(text("INSERT INTO analysis_stats (analysis_id) VALUES (:id)"), {"id": id})

    def create_anew(self) -> None:
        """Replaces the pipeline with an empty one, whose ids start at 1 again."""
        if self.address.engine == "sqlite":
            Path(self.address.path).unlink()
            Path(self.address.path).touch()
        else:
            with connected(self.address.location, write=True) as connection:
                connection.execute(text(f"DROP DATABASE {self.address.name}"))
                connection.execute(text(f"CREATE DATABASE {self.address.name} CHARACTER SET latin1"))
        Hive(self.address)

    def execute(self, statement: str, **values: Any) -> Any:
        """Runs a statement, and returns its rows or the id of the row that it inserted."""
        with writing(self.address) as connection:
            return _say(connection, statement, values)

    def jobs(self) -> Mapping[int, str]:
        """Maps the id of each job to its status."""
        return {row.job_id: row.status for row in self.execute("SELECT job_id, status FROM job ORDER BY job_id")}

    def set(self, id: int, status: str) -> None:
        ended = _time_of_completion(status)
        self.execute(
            f"UPDATE job SET status = :status, when_completed = {ended} WHERE job_id = :id", status=status, id=id
        )

    def claim(self, id: int, worker: int) -> None:
        """Lets the worker with this id run a job."""
        role = self.execute("INSERT INTO role (worker_id) VALUES (:worker)", worker=worker)
        self.execute("UPDATE job SET status = 'RUN', role_id = :role WHERE job_id = :id", role=role, id=id)

    def wait_for(self, analysis: str, awaited: str) -> None:
        """Adds a rule that blocks an analysis until all jobs of `awaited` are done."""
        values = {"awaited": awaited, "id": ANALYSES.index(analysis) + 1}
        self.execute("INSERT INTO analysis_ctrl_rule VALUES (:awaited, :id)", **values)

    def sync(self) -> None:
        """Updates the status of each analysis, like `beekeeper.pl -sync`."""
        with writing(self.address) as connection:
            sync(connection)

    def job(self, analysis: str, status: str, led_by: int | None = None, controls: int | None = None) -> int:
        """Inserts a job and returns its id."""
        with writing(self.address) as connection:
            number = (_say(connection, "SELECT MAX(job_id) AS newest FROM job", {})[0].newest or 0) + 1
            return int(
                _say(
                    connection,
                    "INSERT INTO job (analysis_id, prev_job_id, controlled_semaphore_id, input_id, status,"
                    " when_completed)"
                    f" VALUES (:analysis, :led_by, :controls, :input, :status, {_time_of_completion(status)})",
                    {
                        "analysis": ANALYSES.index(analysis) + 1,
                        "led_by": led_by,
                        "controls": controls,
                        "input": f'{{"number" => {number}}}',
                        "status": status,
                    },
                )
            )

    def fan_out(self, factory: int, parts: Iterable[str]) -> tuple[int, list[int]]:
        """Adds a fan of jobs with the statuses in `parts`, and its funnel.

        Returns the ids of the funnel and the fan.
        """
        (parent,) = self.execute("SELECT controlled_semaphore_id AS outer_id FROM job WHERE job_id = :id", id=factory)
        funnel = self.job("merge", "SEMAPHORED", led_by=factory, controls=parent.outer_id)
        count = "UPDATE semaphore SET local_jobs_counter = local_jobs_counter + 1 WHERE semaphore_id = :id"
        self.execute(count, id=parent.outer_id)  # The funnel of a nested fan holds up the outer funnel.
        parts = list(parts)
        semaphore = self.execute(
            "INSERT INTO semaphore (local_jobs_counter, dependent_job_id) VALUES (:count, :funnel)",
            count=sum(part != "DONE" for part in parts),
            funnel=funnel,
        )
        return funnel, [self.job("part", part, led_by=factory, controls=semaphore) for part in parts]


def sync(connection: Connection) -> None:
    """Derives the status of each analysis from its jobs and its `wait_for` rules, with eHive's default options."""
    names = dict(_say(connection, "SELECT analysis_id, logic_name FROM analysis_base ORDER BY analysis_id", {}))
    jobs = _say(connection, "SELECT DISTINCT analysis_id, status FROM job", {})
    rules = _say(connection, "SELECT * FROM analysis_ctrl_rule", {})
    statuses = {name: _status_of({row.status for row in jobs if row.analysis_id == id}) for id, name in names.items()}
    for id, name in names.items():
        if any(statuses[rule.condition_analysis_url] != "DONE" for rule in rules if rule.ctrled_analysis_id == id):
            statuses[name] = "BLOCKED"
        values = {"id": id, "status": statuses[name]}
        _say(connection, "UPDATE analysis_stats SET status = :status WHERE analysis_id = :id", values)


def _status_of(jobs: set[str]) -> str:
    """Returns the status of an unblocked analysis whose jobs have these statuses."""
    unfinished = jobs - {"DONE", "PASSED_ON", "FAILED"}
    if not jobs:
        return "EMPTY"
    if not unfinished:
        return "FAILED" if "FAILED" in jobs else "DONE"
    if "READY" not in unfinished:
        return "ALL_CLAIMED"
    return "WORKING" if unfinished - {"READY", "SEMAPHORED"} else "READY"


def _time_of_completion(status: str) -> str:
    return "CURRENT_TIMESTAMP" if status in ("DONE", "PASSED_ON") else "NULL"


def _say(connection: Connection, statement: str, values: Mapping[str, Any]) -> Any:
    done = connection.execute(text(statement), values)
    return done.all() if done.returns_rows else done.lastrowid


def write_lookups(folder: Path, hive: Hive) -> Settings:
    """Writes both lookup files, with eHive processes and commands, and returns the settings that use them."""
    in_hive = {"hive_uri": hive.address.uri}
    processes = {
        "dump_dna": in_hive | {"analysis": "dump_dna"},
        "dump_peptide": in_hive | {"analysis": "dump_peptide", "events": ["dumped"]},
        "lost": in_hive | {"analysis": "no_such"},
        "away": {"hive_uri": "mysql://ada:S3cret@127.0.0.1:1/hive", "analysis": "dump_dna"},
        "list": {"command": ["sh", "-c", "cat; echo $EVENT_TYPE $EVENT_GENOME $EVENT_PROCESS $EVENT_JOB >&2"]},
        "fail": {"command": ["sh", "-c", "echo cannot write to ftp://ada:S3cret@x/ >&2; exit 3"]},
        "sleep": {"command": ["python3", "-c", SLEEP]},
        "count": {"command": ["sh", "-c", COUNT]},
        "lead": {"command": "true", "events": ["listed"]},
    }
    types = {
        "new_assembly": ["dump_dna", "dump_peptide"],
        "dumped": ["list"],
        "mixed": ["list", "dump_dna"],
        "half_lost": ["dump_dna", "lost"],
        "half_away": ["dump_dna", "away"],
        "unknown_process": ["nobody"],
        "nothing": [],
        "assembled": ["dump_dna"],
        "listed": ["list"],
        "broken": ["fail"],
        "first": ["lead"],
        "endless": ["sleep"],
        "counted": ["count"],
    }
    (folder / "event_lookup.json").write_text(json.dumps(types))
    (folder / "process_lookup.json").write_text(json.dumps(processes))
    return Settings.of({f"{name}_lookup_file": str(folder / f"{name}_lookup.json") for name in ("event", "process")})
