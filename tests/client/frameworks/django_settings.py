"""Configures Django for the tests that use it in this process, which all share one set of settings."""

import django
import pytest
from django.conf import settings


def configure_django(tmp_path_factory: pytest.TempPathFactory) -> None:
    if not settings.configured:
        database = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(tmp_path_factory.mktemp("django") / "db")}
        databases = {"default": database, "archive": database | {"NAME": database["NAME"] + "2"}}
        settings.configure(INSTALLED_APPS=["lockd_client.django"], DATABASES=databases, LOGGING_CONFIG=None)
        django.setup()
