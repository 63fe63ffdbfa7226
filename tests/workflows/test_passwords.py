"""Passwords are masked however they are written, and text without one is left alone."""

import io
import logging

import pytest
import structlog
from hypothesis import given
from hypothesis import strategies as st
from sqlalchemy import make_url

from lockd.logs.setup import configure_logging
from lockd.workflows.databases import Address, BadAddress
from lockd.workflows.jobs import Database, DatabaseDown
from lockd.workflows.passwords import encode_credentials, has_password, mask_passwords
from tests.support.ports import free_port


@pytest.mark.parametrize(
    ("template", "password"),
    [
        *(
            ("cannot reach mysql://ann:{}@db1/genes, says ann@example.org", password)
            for password in ("pw", "open Sesame", "p@ss", "p@s/s w@rd", "3306/x", "12 34", " x", "a://b", "a\nb", "?#")
        ),
        ("Waiting for mysql://db1:3306/a, held by mysql://ann:{}@db1/genes", "pw"),
        ("mysql://ann@server1:{}@db1/genes", "pw"),
        ("mysql://ann lee:{}@[::1]:3306/genes", "pw"),
        ("amqp://:{}@broker", "open p@ss word"),
        ("mysql://a:{0}@db1/x,mysql://b:{0}@db2/y", "pw"),
        ("postgresql://ann@db1:5432/jobs?password={}&sslmode=require", "open p@ss;word"),
        ("postgresql://db1/jobs?sslPassword={}", "pw"),
        ("dbi:mysql:host=db1;PWD={};port=1", "open Sesame"),
        ("host=db1 password={} dbname=x", "'open Sesame'"),
        ("mysql --password={} genes", "pw"),
        ('{{"db_password": "{}", "user": "ann"}}', 'open \\" Sesame'),
        ("{{'-pass' => '{}', '-port' => 1}}", "pw"),
        ("ann:{}@db1:3306/genes", "p@ss"),
    ],
)
def test_password_in_text_is_replaced_with_asterisks(template: str, password: str) -> None:
    assert mask_passwords(template.format(password)) == template.format("***")
    assert has_password(template.format(password))


@pytest.mark.parametrize(
    "text",
    [
        "mysql://ann@db1:3306/x: access denied for user 'ann'@'localhost' (using password: YES)",
        "mysql://ann@[::1]:3306/x was sent by ann@example.org",
        "http://checks:5000 does not answer; tell ann@example.org",
        "http://checks: tell ann@example.org",
        "Waiting for mysql://db1:3306/a, mysql://db2:3306/b, held by ann@web1:812, bob@web2:9",
        "handover:a waits for mysql://db1:3306/a -> ann@web1:812 waits for mysql://db1:3306/b",
        "sqlite:////data/12:30/x.db",
        "user or password is wrong",
        "mailto:ann@example.org",
    ],
)
def test_text_without_a_password_is_not_masked(text: str) -> None:
    assert mask_passwords(text) == text


def test_fields_named_like_a_password_are_masked() -> None:
    event = {"db": {"-pass": "pw", "dbPassword": 1234, "password": ""}, "qc_pass": "yes"}
    assert mask_passwords(event) == {"db": {"-pass": "***", "dbPassword": "***", "password": ""}, "qc_pass": "yes"}
    assert has_password([event])
    assert not has_password(mask_passwords(event))
    assert not has_password({"db": {"password": ""}, "qc_pass": "yes", "port": 1})


@pytest.mark.slow
@given(st.text("aZ1 @:/?#&[]ü", min_size=1, max_size=12))
def test_arbitrary_password_in_a_database_url_is_masked_and_survives_url_encoding(password: str) -> None:
    url = f"postgresql://ann@corp:{password}@db1:5432/jobs"
    parsed = make_url(encode_credentials(url))
    assert (parsed.username, parsed.password, parsed.host) == ("ann@corp", password, "db1")
    assert encode_credentials(encode_credentials(url)) == encode_credentials(url)
    if "://" not in f":{password}":
        assert mask_passwords(url) == "postgresql://ann@corp:***@db1:5432/jobs"


@pytest.mark.parametrize("form", ["ann:open@Sesame@127.0.0.1:{}/jobs", "ann@127.0.0.1:{}/jobs?password=open@Sesame"])
def test_errors_of_the_job_database_have_no_password(form: str) -> None:
    with pytest.raises(DatabaseDown) as error:
        Database("mysql://" + form.format(free_port()))
    assert "Sesame" not in str(error.value)


def test_database_url_error_does_not_leak_a_query_string_password_that_contains_an_at_sign() -> None:
    with pytest.raises(BadAddress) as error:
        Address.of("mysql://ann@db1/genes?password=Sesame@db2/x")
    assert "Sesame" not in str(error.value)


def test_passwords_in_library_logs_are_masked() -> None:
    stream, config = io.StringIO(), structlog.get_config()
    try:
        configure_logging("info", "json", stream, redact=mask_passwords)
        logging.getLogger("celery").error("no amqp://ann:Sesame@mq/", exc_info=OSError("at amqp://ann:Sesame@mq/"))
    finally:
        structlog.configure(**config)
    assert stream.getvalue().count("amqp://ann:***@mq/") == 2
