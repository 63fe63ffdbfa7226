"""Every file that a service reads has a limit, which the refusal names."""

import os
from pathlib import Path

import pytest

from lockd.workflows import event, handover
from lockd.workflows.serving.listen_settings import ListenSettings
from lockd.workflows.settings import BadSetting, CommonSettings, gather
from tests.support.certificates import CertificateAuthority

LIMIT = r"larger than the limit of \d+ MiB"


def test_services_refuse_oversized_files(tmp_path: Path) -> None:
    huge = tmp_path / "dump.sql"
    huge.touch(0o600)
    os.truncate(huge, 17 * 2**20)
    cert, key = CertificateAuthority(tmp_path / "pki").client("service")
    with pytest.raises(BadSetting, match=LIMIT):
        gather({}, options={}, environ={}, file=huge)
    with pytest.raises(BadSetting, match=LIMIT):
        event.Settings.of({"event_lookup": huge})
    with pytest.raises(BadSetting, match=LIMIT):
        handover.Settings.of({"dc_uri": huge}, huge.parent)
    with pytest.raises(BadSetting, match=LIMIT):
        ListenSettings.of({"tls_cert": huge, "tls_key": key}, 0)
    with pytest.raises(BadSetting, match=LIMIT):
        ListenSettings.of({"tls_cert": cert, "tls_key": huge}, 0)
    with pytest.raises(BadSetting, match=f"smtp_cacert: .*{LIMIT}"):
        CommonSettings.of({"smtp_cacert": huge}, huge.parent)
