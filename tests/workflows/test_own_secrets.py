"""Tests that a service finds the secrets in its settings."""

from lockd.workflows import own_secrets


def test_secrets_of_the_settings_are_found_although_a_file_is_missing(tmp_path):
    (tmp_path / "smtp").write_text("for mail\n")
    values = {
        "broker_uri": "amqp://ada:first@one/;amqp://ada:second@two/",
        "event_token_file": str(tmp_path / "missing"),
        "smtp_password_file": str(tmp_path / "smtp"),
    }
    assert set(own_secrets.in_settings(values)) == {"first", "second", "for mail"}
