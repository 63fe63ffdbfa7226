"""Tests reading the two lookup files, including the mistakes that people make in them."""

import json
import os

import pytest

from lockd.config.values import ConfigError
from lockd.workflows.event import Settings, lookups
from lockd.workflows.settings import BadSetting
from tests.workflows.event.hives import NO_REAL, REAL

HIVE = {"analysis": "event_dump_dna", "hive_uri": "mysql://ada:S3cret@db1:3306/event_handling"}


@pytest.fixture
def load(tmp_path):
    def load(types, processes):
        for name, content in (("event_lookup.json", types), ("process_lookup.json", processes)):
            text = content if isinstance(content, str | bytes) else json.dumps(content)
            (tmp_path / name).write_bytes(text if isinstance(text, bytes) else text.encode())
        return lookups.load(tmp_path / "event_lookup.json", tmp_path / "process_lookup.json")

    return load


@pytest.mark.skipif(not REAL.is_dir(), reason=NO_REAL)
def test_lookup_files_of_the_legacy_event_service_load_without_changes():
    found = lookups.load(REAL / "event_lookup.json", REAL / "process_lookup.json")
    assert found.types == {"new_assembly": ("dump_dna", "dump_peptide"), "new_genebuild": ("dump_peptide",)}
    dna, peptide = found.of("new_assembly")
    assert (dna.name, dna.analysis, str(dna.hive)) == (
        "dump_dna",
        "event_dump_dna",
        "mysql://user@localhost:3306/event_handling",
    )
    assert peptide.hive
    assert (peptide.hive.password, found.warnings) == ("pass", ())


def test_service_runs_as_many_commands_at_once_as_it_may_use_cpus(load, tmp_path, monkeypatch):
    load({}, {})
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(os, "cpu_count", lambda: 128)
    monkeypatch.setattr(os, "process_cpu_count", lambda: 4)
    assert Settings.of({}).commands_at_once == 4


def test_event_service_config_accepts_a_process_command_as_a_string_or_a_list(load):
    processes = {
        "a": {"command": "/opt/dump --to 'my files'"},
        "b": {"command": ["/opt/dump", "a b"], "events": ["next"]},
    }
    found = load({"start": ["b", "a"], "next": ["a"]}, processes)
    assert [process.command for process in found.of("start")] == [
        ("/opt/dump", "a b"),
        ("/opt/dump", "--to", "my files"),
    ]
    assert found.processes["b"].events == ("next",)


@pytest.mark.parametrize(
    "saved_as",
    [
        lambda text: b"\xef\xbb\xbf" + text.encode(),
        lambda text: text.encode("utf-16"),
        lambda text: text.replace("\n", "\r\n").encode(),
    ],
    ids=["byte-order mark", "UTF-16", "Windows"],
)
def test_event_config_file_may_use_utf_16_a_byte_order_mark_or_windows_line_endings(load, saved_as):
    found = load(saved_as('{\n\t"größer": ["a"]\n}\n'), {"a": HIVE})
    assert found.types == {"größer": ("a",)}


@pytest.mark.parametrize(
    ("types", "processes", "message"),
    [
        ("{'a': []}", {}, "event_lookup.json: the file: is not JSON: line 1, column 2"),
        ('{"a": [],\n1}', {}, "line 2, column 1: Expecting property name"),
        ("// types\n{}", {}, "line 1, column 1: Expecting value"),
        ("\n", {}, "event_lookup.json: the file: is empty"),
        ('{"a": [],\n "a": []}', {}, "a appears twice"),
        (b'{"gr\xf6\xdfer": []}', {}, "is not UTF-8 (line 1): save it as UTF-8"),
        ("[]", {}, "event_lookup.json: the file: must be a JSON object with the event types"),
        ({"a": "dump"}, {}, "event_lookup.json: a: must be a list of processes"),
        ({"a": ["dump", "dump"]}, {}, "event_lookup.json: a: has 'dump' twice"),
        ({" a": []}, {}, "event_lookup.json: ' a': is not a valid type"),
        ({}, {"a/b": HIVE}, "process_lookup.json: 'a/b': is not a valid process name"),
        ({}, {"a": "dump"}, "process_lookup.json: a: must be an object"),
        ({}, {"a": {"analysis": "x"}}, "process_lookup.json: a.hive_uri: is missing"),
        ({}, {"a": HIVE | {"analysis": 5}}, "process_lookup.json: a.analysis: must be a non-empty string"),
        ({}, {"a": HIVE | {"command": "x"}}, "process_lookup.json: a: has a command and analysis"),
        ({}, {"a": HIVE | {"hive_uri": "oracle://ada:S3cret@db1/x"}}, "process_lookup.json: a: hive_uri begins with"),
        ({}, {"a": HIVE | {"hive_uri": "mysql://ada:S3cret@db1/${HIVE}"}}, "a.hive_uri: has a variable such as $HOME"),
        ({}, {"a": {"command": "dump 'x"}}, "process_lookup.json: a.command: cannot be split into words"),
        ({}, {"a": {"command": []}}, "process_lookup.json: a.command: must be a command line"),
    ],
)
def test_invalid_event_lookup_files_are_refused_without_showing_a_password(load, types, processes, message):
    with pytest.raises(ConfigError) as refusal:
        load(types, processes)
    assert message in str(refusal.value)
    assert "S3cret" not in str(refusal.value)


def test_error_for_a_missing_event_lookup_json_says_that_it_must_define_the_event_types(tmp_path):
    with pytest.raises(
        ConfigError, match=r"event_lookup.json: the file: does not exist; it must define the event types"
    ):
        lookups.load(tmp_path / "event_lookup.json", tmp_path / "process_lookup.json")


def test_a_cycle_of_follow_up_events_is_refused(load):
    processes = {"a": {"command": "a", "events": ["two"]}, "b": {"command": "b", "events": ["one"]}}
    with pytest.raises(ConfigError, match="events: two -> one -> two: these events would trigger each other forever"):
        load({"zero": ["a"], "one": ["a"], "two": ["b"]}, processes)


def test_event_service_config_warns_about_references_to_undefined_processes_and_event_types(load):
    found = load({"one": ["a", "b"]}, {"a": {"command": "a", "events": ["two"]}})
    assert found.warnings == (
        "event_lookup.json: one: process_lookup.json has no process 'b', so such events are refused",
        "process_lookup.json: a.events: event_lookup.json has no type 'two', so its jobs will fail",
    )


def test_settings_override_the_default_lookup_file_paths(load, tmp_path, monkeypatch):
    load({"a": ["b"]}, {"b": {"command": "true"}})
    monkeypatch.chdir(tmp_path)
    expected = Settings.of({})  # both files exist under their default names
    (tmp_path / "event_lookup.json").rename("types.json")
    assert Settings.of({"event_lookup": "types.json"}) == expected
    both = Settings.of({"event_lookup_file": "types.json", "event_lookup": "other.json"})
    assert both.lookups.types == expected.lookups.types
    assert both.warnings == ("event_lookup has no effect, because event_lookup_file is set too",)
    with pytest.raises(BadSetting, match=r"^event_lookup.json: the file: does not exist"):
        Settings.of({})


def test_event_uri_must_be_http_or_https():
    with pytest.raises(BadSetting, match="event_uri must begin with http:// or https://"):
        Settings.of({"event_uri": "ftp://ada:S3cret@x/"})


def test_event_service_config_rejects_misspelled_fields_and_warns_of_other_unknown_fields(load):
    with pytest.raises(ConfigError, match="dump.event.* did you mean events"):
        load({"new": ["dump"]}, {"dump": {**HIVE, "event": ["dumped"]}})
    [warning] = load({"new": ["dump"]}, {"dump": {**HIVE, "comment": "Dumps DNA"}}).warnings
    assert "dump.comment is ignored" in warning


def test_commands_that_inherit_secrets_without_listing_them_cause_one_warning(load):
    careful = {"command": "dump", "secrets": ["HIVE_PASSWORD", "FTP_PASSWORD"]}
    found = load({}, {"old": {"command": "dump"}, "older": {"command": "dump"}, "careful": careful, "hive": HIVE})
    inherits, unset = lookups.secret_warnings(found, {"HIVE_PASSWORD": "S3cret", "JOBS_URI": HIVE["hive_uri"]})
    assert inherits.startswith("the commands of old, older inherit the secrets in HIVE_PASSWORD, JOBS_URI; ")
    assert '"secrets": []' in inherits
    assert unset == "careful.secrets has FTP_PASSWORD, which is not set in the service's environment"
    assert list(lookups.secret_warnings(load({}, {"old": {"command": "dump"}}), {"HOME": "/home/ada"})) == []


@pytest.mark.parametrize(
    ("command", "syntax"),
    [
        ("rm /data/*.tmp", "*"),
        ("dump '~/data' '$HOME' \\$HOME", None),
        (["sh", "-c", "./dump_$EVENT_GENOME.sh"], None),
        ('sh -c "./dump_$EVENT_GENOME.sh"', None),
        ("sh -c ~/dump_$EVENT_GENOME.sh", None),
        (["nice", "/bin/bash", "-o", "pipefail", "-ec", "--", "$HOME/dump"], None),
        (["flock", "/tmp/lock", "-c", "~/dump"], None),
        (["sbatch", "--wait", "--wrap=dump_$EVENT_GENOME"], None),
        (["ssh", "farm", "~/dump", "$HOME/out"], None),
        (["rsync", "-a", "dumps", "ftp:~/dumps"], None),
        (["awk", "$NF", "genes"], None),
        (["tr", "~", "-"], None),
        (["perl", "-e", "print $HOME"], None),
        ("grep -c '>' genes.fa\n", None),
        ('cut -d "|" -f 1', None),
        ("envsubst '$EVENT_GENOME'", None),
        ("LANG=C dump", "LANG="),
        (["find", ".", "-exec", "rm", "{}", ";"], None),
        ("sh -c 'dump $EVENT_GENOME | gzip > out'", None),
        ('sh -c "dump $EVENT_GENOME; publish"', None),
        (r"find . -name '*.tmp' -exec rm {} \;", None),
        ("dump --format=a,b --price 5$", None),
        (["sh", "-c", "dump $EVENT_GENOME | gzip"], None),
        (["grep", "a|b", "*"], None),
    ],
)
def test_command_with_shell_syntax_gets_a_warning_unless_it_is_quoted(load, command, syntax):
    warnings = load({}, {"dump": {"command": command}}).warnings
    expected = [f"process_lookup.json: dump.command has {syntax}"] if syntax else []
    assert [warning.partition(", which")[0] for warning in warnings] == expected


@pytest.mark.parametrize(
    ("command", "syntax"),
    [
        ("dump x | gzip", "|"),
        ("dump x>out", ">"),
        ("load <'in put'", "<"),
        ("cd /data && dump", "&&"),
        ("dump &", "&"),
        ("dump; publish", ";"),
        ("dump\npublish", "\n"),
        ("dump $EVENT_GENOME", "$"),
        ("dump `date`", "`"),
        ('dump "$EVENT_GENOME"', "$EVENT_GENOME"),
        (["dump", "--genome=${EVENT_GENOME}"], "${EVENT_GENOME}"),
        (["mkdir", "$HOME/dumps"], "$HOME"),
        (["mkdir", "${LOCKD_UNSET}/my dumps"], "${LOCKD_UNSET}"),
        (["dump", "--to=/scratch/$PATH"], "$PATH"),
        ('mkdir "$HOME/my dumps"', "$HOME"),
        ("mkdir ~/dumps", "~/"),
        (["~/bin/dump"], "~/"),
        (["dump", "--to=~/dumps"], "~/"),
        (["gzip", "-c", "~/dump"], "~/"),
        (["bash", "dump.sh", "$EVENT_GENOME"], "$EVENT_GENOME"),
        (["sh", "-c", 'dump "$1"', "sh", "$HOME"], "$HOME"),
        (["ssh", "farm", "dump", "$EVENT_GENOME"], "$EVENT_GENOME"),
        ("sh -c dump | gzip", "|"),
        (["dump", "|", "gzip"], "|"),
        (["dump", ">", "out"], ">"),
        (["dump", "&&", "publish"], "&&"),
        (["dump", ";", "publish"], ";"),
    ],
)
def test_command_line_that_needs_a_shell_is_refused(load, command, syntax):
    with pytest.raises(ConfigError) as refusal:
        load({}, {"dump": {"command": command}})
    assert f"has {syntax!r}, but no shell runs the command" in str(refusal.value)


@pytest.mark.parametrize(
    ("command", "advice"),
    [("sbatch dump.sh", "sbatch --wait"), (["/opt/lsf/bsub", "dump"], "bsub -K")],
)
def test_command_that_only_submits_a_batch_job_is_refused(load, command, advice):
    with pytest.raises(ConfigError, match=f"only submits a job.*{advice}"):
        load({}, {"dump": {"command": command}})


@pytest.mark.parametrize("command", ["sbatch --wait dump.sh", "bsub -K dump", "sh -c 'sbatch dump.sh'"])
def test_command_that_waits_for_its_batch_job_or_submits_it_in_a_script_is_accepted(load, command):
    assert not load({}, {"dump": {"command": command}}).warnings


@pytest.mark.parametrize(("limit", "seconds"), [(90, 90), (0.5, 0.5), ("90", 90), ("1h30m", 5400)])
def test_time_limit_is_a_number_of_seconds_or_has_units(load, limit, seconds):
    found = load({}, {"a": {"command": "dump", "time_limit": limit}, "b": HIVE | {"time_limit": limit}})
    assert [process.time_limit for process in found.processes.values()] == [seconds, seconds]


@pytest.mark.parametrize("limit", [0, -1, "soon", "nan", 1e10, True, None, [5]])
def test_invalid_time_limit_is_refused_with_its_field_and_its_range(load, limit):
    with pytest.raises(ConfigError, match="a.time_limit.* must be a duration above 0 and up to"):
        load({}, {"a": {"command": "dump", "time_limit": limit}})


def test_ignore_corrections_is_a_boolean_for_commands_and_pipelines(load):
    ignoring = {"ignore_corrections": True}
    found = load({}, {"a": {"command": "dump"} | ignoring, "b": HIVE | ignoring, "c": HIVE})
    assert [process.ignores_corrections for process in found.processes.values()] == [True, True, False]
    with pytest.raises(ConfigError, match="a.ignore_corrections: must be true or false"):
        load({}, {"a": {"command": "dump", "ignore_corrections": "false"}})


def test_passwords_in_a_hive_uri_and_in_a_command_are_among_the_services_secrets(load):
    found = load({"start": ["a", "b"]}, {"a": HIVE, "b": {"command": "dump mysql://ada:An0ther@db2/genes"}})
    assert Settings(lookups=found).secrets() >= {"S3cret", "An0ther"}
