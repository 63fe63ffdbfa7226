"""Tests how `lockd cron` reads a crontab, and what `lockd cron --check` reports."""

import codecs
import re

import pytest

from lockd.cron.crontab import parse, split_input
from lockd.cron.watching import Watcher
from tests.cli.command import run

CRONTAB = """\
A = one
# lockd: first --time-limit 2h --reason 'two words'
# It needs the database.

*/5 4  * * mon-fri   dump > file && send # today
CRON_TZ=Europe/London
A=' two '
#lockd: second
@daily mail%dear all%
"""


@pytest.fixture
def check(tmp_path):
    def check(text):
        (tmp_path / "jobs").write_text(text)
        result = run(None, "cron", "--check", str(tmp_path / "jobs"))
        return result.exit_code, result.stdout, result.stderr.replace(f"{tmp_path}/", "")

    return check


@pytest.mark.parametrize(
    "content",
    [
        CRONTAB.encode(),
        codecs.BOM_UTF8 + CRONTAB.encode(),
        CRONTAB.encode("utf-16"),
        CRONTAB.replace("\n", "\r\n").encode(),
        CRONTAB.replace("  ", "\t").replace("\n", "\n \t").encode(),
        CRONTAB.rstrip("\n").encode(),
    ],
    ids=["plain", "bom", "utf-16", "crlf", "tabs", "no last newline"],
)
def test_crontab_gives_the_same_jobs_however_it_was_saved(content):
    crontab = parse(content)
    assert [(each.line, each.text[:31], each.is_error) for each in crontab.problems] == [
        (9, "the command ends at its first %", False)
    ]
    assert [
        (
            job.name,
            job.schedule.label,
            job.options.time_limit,
            job.options.reason,
            job.command,
            job.input,
            job.variables,
        )
        for job in crontab.jobs
    ] == [
        (
            "first",
            "*/5 4 * * mon-fri",
            7200,
            "two words",
            "dump > file && send # today",
            "",
            {"A": "one"},
        ),
        (
            "second",
            "@daily Europe/London",
            None,
            None,
            "mail",
            "dear all\n",
            {"A": " two ", "CRON_TZ": "Europe/London"},
        ),
    ]


@pytest.mark.parametrize(
    ("text", "command", "given"),
    [
        (r"date +\%F", "date +%F", ""),
        (r"cat%a%b", "cat", "a\nb\n"),
        (r"cat%100\%%%", "cat", "100%\n\n"),
        (r"echo a\b 'c\\d' \\%x\y", r"echo a\b 'c\d' \ ".rstrip(), "x\\y\n"),
        ("echo a\\", "echo a\\", ""),
        ("cat%", "cat", ""),
    ],
)
def test_percent_signs_and_backslashes_are_read_as_in_debians_cron(text, command, given):
    assert split_input(text) == (command, given)


@pytest.mark.parametrize(
    ("line", "variables"),
    [
        ("A=$B:~/c # d  ", {"A": "$B:~/c # d"}),
        ('A = "b c"', {"A": "b c"}),
        ("A=b='c'", {"A": "b='c'"}),
        ('A=""', {"A": ""}),
        ("A=", {"A": ""}),
        ("LOGNAME=root", {}),
    ],
)
def test_variable_is_taken_literally_apart_from_its_quotes(line, variables):
    assert parse(f"{line}\n# lockd: a\n@daily true".encode()).jobs[0].variables == variables


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("# lockd: a\n@reboot true", "2: @reboot is not supported"),
        ("# lockd: a\n0 4 * * * root true", "2: root is a user, but lockd cron does not change users"),
        ("# lockd: a\n0 0 4 * * * true", "2: the schedule has more than five fields"),
        ("# lockd: a\n0 24 * * * true", "2: the schedule has an invalid hour, '24'"),
        ("# lockd: a\n0 4 * * true", "2: the line has no command"),
        ("# lockd: a\n0 4 30 2 * true", "2: the schedule is '0 4 30 2 *', which never matches"),
        ("# lockd: a\n0\u00a04 * * * true now", "2: the schedule has a no-break space"),
        ("# lockd: a\n@daily cat%" + "x" * 4096, "2: the input after % has 4097 bytes; the limit is 4096"),
        ("\ufeffA=b\0", " the file has NUL bytes"),
        ("export A=b", "1: expected five time fields and a command, or NAME=VALUE"),
        ('A="b" # c', "1: the value of A must end with its closing quote"),
        ("CRON_TZ=Europe/Lundon", "1: CRON_TZ must be UTC or a name in this host's tzdata"),
        ("LOCKD_ENDPOINTS=db1", "1: LOCKD_ENDPOINTS must be set in the environment of `lockd cron`"),
        ("# lockd: a\n@daily true\n# lockd: a\n@hourly true", "3: the job on line 2 is also named a"),
        ("# lockd: a\n# @daily old\n@daily true", "3: the job has no name"),
        ("# lockd: a --attempts 1\n# lockd: b\n@daily true", "2: line 1 also has a `# lockd:` comment"),
        ("# lockd: a # --attempts 1\n@daily true", "1: a job has one name, which only options can follow, but not #"),
        ("# lockd: a", "1: no job follows this comment"),
        ("# lockd: --ttl 5m\n@daily true", "1: the comment must begin with the job's name"),
        (
            "# lockd: nightly backup\n@daily true",
            "1: a job has one name, which only options can follow, but not backup",
        ),
        ("# lockd: a\u00a0--attempts\u00a01\n@daily true", "1: the name must be 1 to 512 bytes of printable"),
        ("# lockd: a --every 1d\n@daily true", "1: --every is not an option of a job. These are: --attempts, "),
        ("# lockd: a --time-limit soon\n@daily true", "1: Invalid value for '--time-limit': 'soon' is not a duration"),
        ("# lockd: a\n0 0 9 * * 5L * true", "2: the schedule has more than five fields"),
        ("# lockd: a --time-l 5\n@daily true", "1: options cannot be abbreviated. Write --time-limit"),
        ("# lockd: a --ttl\n@daily true", "1: option --ttl requires argument"),
        ("# lockd: a --overdue-after 0\n@daily true", "1: --overdue-after must be"),
        ("# lockd: a -n -w5\n@daily true", "1: --no-wait and --wait cannot be combined"),
        ("# lockd: a --attempts 0\n@daily true", "1: --attempts must be from 1"),
        ("# lockd: a --grace 20\n* * * * * true", "1: --grace is 20s, but it must be at most half of the TTL of 30s"),
    ],
)
def test_check_names_the_line_and_the_cause_of_an_error(check, text, message):
    code, stdout, stderr = check(text)
    assert (code, stdout) == (78, "")
    assert stderr.startswith(f"jobs:{message}")
    assert stderr.endswith("lockd: jobs has 1 error\n")


@pytest.mark.parametrize(
    ("line", "warning"),
    [
        ("MAILTO=ann", "jobs:1: warning: MAILTO has no effect"),
        ('MAILTO=""', ""),
        ("HOME=/nowhere", "jobs:3: warning: the job would run in '/nowhere'"),
        ("SHELL=/bin/nosh", "jobs:3: warning: SHELL is '/bin/nosh'"),
        ("SHELL=/bin/false", "jobs:3: warning: SHELL is '/bin/false', which runs no commands"),
        ("PATH=/nowhere", "jobs:3: warning: ls is not a program on PATH. If it is a user: "),
    ],
)
def test_check_warns_of_what_may_not_work_and_still_lists_the_jobs(check, line, warning):
    code, stdout, stderr = check(f"{line}\n# lockd: a\n@yearly ls -l\n")
    assert (code, stderr[: len(warning) or None]) == (0, warning)
    assert re.fullmatch(r"NAME +SCHEDULE +NEXT +THEN +COMMAND\na +@yearly( +\d{4}-01-01T00:00){2} +ls -l\n", stdout)


def test_check_warns_of_a_user_column_whose_user_is_also_a_program(check, tmp_path):
    (tmp_path / "root").touch(0o755)
    assert "root is run as a program. If it means the user" in check(f"PATH={tmp_path}\n# lockd: a\n@daily root /x")[2]


def test_number_sign_in_a_comment_is_an_ordinary_character():
    (job,) = parse(b"# lockd: sync#eu --reason OPS#12 --attempts 1\n@daily true").jobs
    assert (job.name, job.options.reason, job.options.attempts) == ("sync#eu", "OPS#12", 1)


def test_comments_that_check_suggests_make_an_ordinary_crontab_valid(check):
    lines = ["@daily cd /srv && ./report.py", "@hourly /opt/report --short", "@weekly A=b nice -n 19 cat x"]
    comments = re.findall("  (# lockd: .*)", check("\n".join(lines))[2])
    assert comments == ["# lockd: cron/report", "# lockd: cron/report-2", "# lockd: cron/cat"]
    assert check("".join(f"{comment}\n{line}\n" for comment, line in zip(comments, lines, strict=True)))[0] == 0


def test_scheduler_refuses_to_start_if_a_job_has_no_home_directory(tmp_path):
    (tmp_path / "jobs").write_text("HOME=/nowhere\n# lockd: a\n@daily true\n")
    result = run(None, "cron", str(tmp_path / "jobs"))
    assert result.exit_code == 78, result.stderr
    assert "Set HOME above the job" in result.stderr


def test_watcher_reports_a_change_once_and_only_after_the_file_has_stopped_changing(tmp_path):
    file = tmp_path / "jobs"
    watcher, seen = Watcher(file, b"old"), []
    for content in (
        b"old",
        b"@daily rm -r /srv",
        b"@daily rm -r /srv/tmp",
        b"@daily rm -r /srv/tmp",
        b"@daily rm -r /srv/tmp",
    ):
        file.write_bytes(content)
        seen.append(watcher.poll())
    file.unlink()
    seen += [watcher.poll() for _ in range(3)]
    assert seen == [None, None, None, b"@daily rm -r /srv/tmp", None, None, "No such file or directory", None]


@pytest.mark.parametrize(
    ("text", "warning"),
    [
        (r"@daily echo App\\Jobs", "2: warning: two backslashes become one"),
        ("@daily echo a \\", "2: warning: a backslash does not continue the line"),
        ("0 4 * * * -n true", "2: warning: -n is passed to the shell"),
        ("0 4 */2 * mon true", "2: warning: a day must match both day fields"),
        ("0 4 1 * 0-6 true", "2: warning: the job runs every day"),
        ("0 4 1 * mon-sun true", "2: warning: the job runs every day"),
        ("@daily true\nCRON_TZ=UTC", "3: warning: CRON_TZ has no effect"),
        ("@daily echo $LATE\nLATE=1\n# lockd: b\n@daily true", "3: warning: the job on line 2 does not get this LATE"),
    ],
)
def test_check_warns_of_a_line_that_another_cron_reads_differently(check, text, warning):
    code, _, stderr = check(f"# lockd: a\n{text}\n")
    assert code == 0
    assert stderr.startswith(f"jobs:{warning}")
    assert stderr.count("\n") == 1


@pytest.mark.parametrize(
    "text",
    [
        r"57 0 * * 0 if [ $(date +\%d) -le 7 ]; then echo check; fi",
        r"0 3 */2 * * find /tmp -name '*.old' -exec rm {} \;",
        "0 4 1,15 * 5 true",
        "0 4 * * 0-6 true",
        "@daily true\nPATH=/usr/bin:/bin\n# lockd: b\n@daily true",
    ],
)
def test_check_has_no_warning_for_an_ordinary_debian_line(check, text):
    assert check(f"# lockd: a\n{text}\n")[::2] == (0, "")


def test_check_warns_of_a_step_in_the_days_only_on_a_host_with_busybox(check, tmp_path, monkeypatch):
    (tmp_path / "busybox").touch(0o755)
    (tmp_path / "crond").symlink_to("busybox")
    monkeypatch.setenv("PATH", str(tmp_path))
    assert "BusyBox counts from 0" in check("# lockd: a\n0 3 */2 * * true\n")[2]


@pytest.mark.parametrize(("setting", "warns"), [("", True), ("CRON_TZ=UTC", False)])
def test_check_warns_if_a_schedule_depends_on_a_zone_without_data(check, monkeypatch, setting, warns):
    monkeypatch.setenv("TZ", "Asia/Nowhere")
    assert ("TZ is 'Asia/Nowhere'" in check(f"{setting}\n# lockd: a\n@daily true\n")[2]) == warns


@pytest.mark.parametrize(("options", "no_retry"), [("", True), ("--attempts 3", False)])
def test_failed_job_is_repeated_only_if_it_has_attempts(options, no_retry):
    assert parse(f"# lockd: a {options}\n@daily true".encode()).jobs[0].options.no_retry == no_retry
