"""Tests the precedence of options, environment variables and the settings file, and the errors for invalid values."""

from pathlib import Path

import pytest

from lockd.workflows import settings
from lockd.workflows.settings import BadSetting, CommonSettings, LockdSettings, gather

NAMES = {**settings.NAMES, "staging_uri": "where databases go", "allowed_divisions": "a list"}


def test_workflow_command_line_options_override_the_environment_which_overrides_the_config_file(tmp_path: Path) -> None:
    file = tmp_path / "handover.yml"
    file.write_text("staging_uri: of the file\nat_once: 3\nallowed_divisions: [plants, fungi]\nsmtp_server:\n")
    environ = {"STAGING_URI": "of the environment", "AT_ONCE": "4", "REPORT_SERVER": "", "HOME": "/root"}
    found = gather(NAMES, options={"at_once": 5, "mail_from": None}, environ=environ, file=file)
    assert found == {"staging_uri": "of the environment", "at_once": 5, "allowed_divisions": ["plants", "fungi"]}


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ("stagin_uri: x", "unknown setting stagin_uri; did you mean staging_uri"),
        ("- x", "must contain settings such as"),
        ("staging_uri: [", "is not YAML: line 1"),
        ("staging_uri: a\nstaging_uri: b", "has staging_uri twice \\(line 2\\)"),
    ],
)
def test_invalid_settings_file_is_refused_with_the_reason(tmp_path: Path, content: str, message: str) -> None:
    file = tmp_path / "handover.yml"
    file.write_text(content)
    with pytest.raises(BadSetting, match=message):
        gather(NAMES, options={}, environ={}, file=file)
    with pytest.raises(BadSetting, match="none.yml: No such file"):
        gather(NAMES, options={}, environ={}, file=tmp_path / "none.yml")


def test_world_readable_file_with_a_password_is_refused(tmp_path: Path) -> None:
    file = tmp_path / "handover.yml"
    file.write_text("staging_uri: mysql://ada:s3cret@db/")
    file.chmod(0o644)
    with pytest.raises(BadSetting, match="contains a password and is accessible to all users") as caught:
        gather(NAMES, options={}, environ={}, file=file)
    assert "s3cret" not in str(caught.value)
    file.chmod(0o640)
    assert gather(NAMES, options={}, environ={}, file=file) == {"staging_uri": "mysql://ada:s3cret@db/"}


def test_common_settings_are_parsed_and_their_repr_hides_passwords(tmp_path: Path) -> None:
    common = CommonSettings.of({"lockd_endpoints": "a:1, b:2", "lockd_cacert": "/ca", "outage_max": "90"}, tmp_path)
    assert common.jobs_uri == f"sqlite:///{tmp_path}/jobs.db"
    assert common.outage_max == 90.0
    assert common.lockd == LockdSettings(endpoints=("a:1", "b:2"), cacert="/ca")
    assert CommonSettings.of({}, tmp_path).lockd.client_kwargs() == {}
    assert "s3cret" not in repr(
        CommonSettings.of({"broker_uri": "amqp://a:s3cret@b/", "jobs_uri": "mysql://a:s3cret@b/c"}, tmp_path)
    )


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"at_once": "many"}, "at_once is 'many'; it must be an integer from 0 to 10000"),
        ({"outage_max": "-1"}, "outage_max is '-1'; it must be a number of seconds from 0 to "),
        ({"report_server": ["a"]}, "report_server must be a string"),
    ],
)
def test_invalid_workflow_setting_is_refused_with_the_reason(
    tmp_path: Path, values: dict[str, object], message: str
) -> None:
    with pytest.raises(BadSetting, match=message):
        CommonSettings.of(values, tmp_path)


@pytest.mark.parametrize("value", ["\n# - plants", "''", "' '", "[]", "null"])
def test_empty_allowed_targets_in_the_settings_file_is_refused(tmp_path: Path, value: str) -> None:
    file = tmp_path / "handover.yml"
    file.write_text(f"allowed_targets: {value}\n")
    with pytest.raises(BadSetting, match="allowed_targets is empty in .*handover.yml"):
        gather({"allowed_targets": ""}, options={}, environ={}, file=file)


def test_empty_allowed_divisions_is_refused_in_the_environment_and_on_the_command_line() -> None:
    with pytest.raises(BadSetting, match="allowed_divisions is empty in the environment"):
        gather(NAMES, options={}, environ={"ALLOWED_DIVISIONS": ""})
    with pytest.raises(BadSetting, match="allowed_divisions is empty in --set"):
        gather(NAMES, options={"allowed_divisions": ""}, environ={})


def test_ineffective_or_misspelled_workflow_settings_cause_warnings() -> None:
    warnings: list[str] = []
    environ = {"STAGING_URI": "", "MAIL_FROM": "a@b", "ALLOWED_DIVISION": "plants", "LOCKD_TOKEN": "x", "HOME": "/"}
    gather(NAMES, options={}, environ=environ, warn=warnings.append)
    assert warnings == [
        "staging_uri is empty in the environment, so its default applies",
        "mail_from has no effect, because smtp_server is not set",
        "the environment variable ALLOWED_DIVISION is not a setting of this service; did you mean ALLOWED_DIVISIONS?",
    ]


@pytest.mark.parametrize(
    "server", ["smtp://mail:25", "smtps://ada:s3cret@mail", "ada:s3cret@mail", "mail:smtp", "mail:99999", ":25", "a, b"]
)
def test_mail_server_that_is_not_a_host_and_port_is_refused(tmp_path: Path, server: str) -> None:
    with pytest.raises(BadSetting, match="smtp_server must be HOST or HOST:PORT") as caught:
        CommonSettings.of({"smtp_server": server}, tmp_path)
    assert "s3cret" not in str(caught.value)


@pytest.mark.parametrize("server", ["mail", "mail.example.org:587", "10.0.0.1:25", "[::1]:25"])
def test_mail_server_with_or_without_a_port_is_accepted(tmp_path: Path, server: str) -> None:
    assert CommonSettings.of({"smtp_server": server}, tmp_path).smtp_server == server


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ("sqlite:///$HOME/jobs.db", "jobs_uri has a variable"),
        ("mysql://${DB_USER}:s3cret@db/jobs", "jobs_uri has a variable"),
        ("sqlite:///~/jobs.db", "jobs_uri has ~ inside a URI"),
    ],
)
def test_setting_that_needs_a_shell_to_expand_it_is_refused(value: str, message: str) -> None:
    with pytest.raises(BadSetting, match=message) as caught:
        gather(NAMES, options={}, environ={"JOBS_URI": value})
    assert "s3cret" not in str(caught.value)


def test_path_in_a_setting_may_begin_with_the_home_directory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", "/home/ada")
    assert gather(NAMES, options={"smtp_cacert": "~/ca.crt"}, environ={}) == {"smtp_cacert": "/home/ada/ca.crt"}
