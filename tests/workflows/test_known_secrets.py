"""Tests which variables are secret, and that no part of their values is left in an output."""

import json
import os

import pytest

from lockd.known_secrets import in_environment, in_variables, mask_known, password_variables, secret_variables
from lockd.passwords import mask_text

PEM = "-----BEGIN PRIVATE KEY-----\n" + "".join(f"{'Z' * 63}{line}\n" for line in "ABC") + "-----END PRIVATE KEY-----\n"


def masked(text, environment, *, is_cut=False):
    return mask_known(text, set(in_variables(environment, {"DECLARED"})), is_cut=is_cut)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("GITHUB_TOKEN", "ghp_" + "Z" * 36),
        ("AWS_SECRET_ACCESS_KEY", "/Z+Z" * 10),
        ("AWS_SESSION_TOKEN", "Z" * 1200 + "=="),
        ("TF_TOKEN_app_terraform_io", "Z" * 90),
        ("npm_config__authToken", "Z" * 40),
        ("NCBI_API_KEY", "Z" * 8),
        ("MINIO_SECRET_KEY", "minioadmin"),
        ("SECRET_KEY_BASE", "Z" * 128),
        ("AZURE_STORAGE_KEY", "Z" * 16),
        ("AZURE_CREDENTIALS", '{"clientSecret": "ZZZZ"}'),
        ("BORG_PASSPHRASE", "correct horse"),
        ("DB_PASSWORD_STAGING", "Z" * 8),
        ("DEPLOY_KEY", PEM.strip()),
    ],
)
def test_token_or_key_is_masked_but_is_no_password(name, value):
    assert masked(f"got {value}.", {name: value}) == "got ***."
    assert secret_variables({name: value}) == {name}
    assert password_variables({name: value}) == []


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("SORT_KEY", "name"),
        ("PARTITION_KEY", "chromosome_name"),
        ("MAX_TOKENS", "4096"),
        ("USE_TOKEN", "false"),
        ("TOKENIZERS_PARALLELISM", "false"),
        ("TOKENIZER", "bert-base-uncased"),
        ("KEYCLOAK_URL", "https://login.example.org"),
        ("SECRET_NAME", "homo_sapiens"),
        ("CREDENTIALS_DIRECTORY", "/run/credentials/lockd"),
        ("SSH_KEY_FILE", "/home/ada/.ssh/id_ed25519"),
        ("SECRETS_DIR", "/run/secrets"),
        ("LOCKD_RUN_KEY", "2026-12-30T04:00/manual-414004"),
        ("LOCKD_KEY", "/etc/lockd/missing.key"),
        ("GOOGLE_APPLICATION_CREDENTIALS", os.devnull),
        ("PWD", "/srv/dumps"),
        ("OLDPWD", "/srv/dumps"),
        ("MYSQL_PWD", ""),
    ],
)
def test_harmless_value_is_shown(name, value):
    text = f"{name}={value}, by {value}"
    assert masked(text, {name: value}) == text


@pytest.mark.parametrize(
    ("name", "value", "printed", "shown"),
    [
        ("LOCKD_TOKEN", "Z" * 40, "Bearer " + "Z" * 40, "Bearer ***"),
        ("MYSQL_PWD", "ZZZZ", "mysql -pZZZZ", "mysql -p***"),
        ("PGPASSWORD", "ZZZZ\n", "with ZZZZ.", "with ***."),
        ("PGPASSWORD", os.fsdecode(b"ZZ\xe9ZZ"), "with ZZ\ufffdZZ.", "with ***."),
        ("DECLARED", "ZZZZ", "key ZZZZ", "key ***"),
        ("JOBS_URI", "mysql://ada:ZZ%2FZZ@db/jobs", "ada ZZ/ZZ ZZ%2FZZ db", "ada *** *** db"),
        ("FIRST_PASS", "1", "FIRST_PASS=1 rows=1", "*** rows=1"),
    ],
)
def test_password_of_a_variable_is_masked(name, value, printed, shown):
    assert masked(printed, {name: value}) == shown


def test_token_in_the_clients_file_is_found(tmp_path):
    (tmp_path / "token").write_text("Z" * 40 + "\n")
    assert "Z" * 40 in set(in_environment({"LOCKD_TOKEN_FILE": str(tmp_path / "token")}))


@pytest.mark.parametrize("printed", [PEM, " ".join(PEM.split()), json.dumps(PEM), PEM.replace("\n", "\r\n")])
def test_key_of_several_lines_is_masked_with_any_line_ends_wherever_it_is_cut(printed):
    assert "Z" not in masked(printed, {"DEPLOY_KEY": PEM})
    for cut in range(len(printed)):
        assert "Z" not in masked(printed[:cut], {"DEPLOY_KEY": PEM}, is_cut=True)


def test_output_that_is_cut_anywhere_shows_no_part_of_a_known_secret():
    line = "one ZZZZ, and ZZZZYZ\n"
    for cut in range(len(line)):
        assert not {"Y", "Z"} & set(mask_known(line[:cut], ["ZZZZ", "ZZZZYZ"], is_cut=True))


def test_secret_that_ends_like_the_beginning_of_another_is_masked_whole():
    assert mask_known("key YYYZ", ["YYYZ", "ZZZZZZ"], is_cut=True) == "key ***"


@pytest.mark.parametrize("own", ["password", "pass", "word"])
@pytest.mark.parametrize("printed", ['{"db_password": "S3cret"}', "host=db password=S3cret"])
def test_masking_a_secret_that_is_part_of_a_fields_name_does_not_expose_that_field(own, printed):
    shown = mask_text(mask_known(f"{printed} with {own}", [own], is_cut=False))
    assert shown == f"{printed.replace('S3cret', '***')} with ***"
