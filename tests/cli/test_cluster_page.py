"""Checks that each node accepts the files that a reader of docs/operations/cluster.md creates and copies."""

import re
import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner

from lockd.cli import main
from lockd.config import Flags, load
from tests.support.examples import DOCS

pytestmark = pytest.mark.slow

PAGE = (DOCS / "operations/cluster.md").read_text().partition("## Production checklist")[0]


def test_each_node_loads_its_config_from_the_files_copied_to_its_host(tmp_path: Path) -> None:
    written = re.findall(r"^```yaml\n(.*?)^```$", PAGE, re.DOTALL | re.MULTILINE)
    copied = re.findall(r"scp -p (.*) root@", PAGE)
    assert (len(written), len(copied)) == (1, 1)
    made = tmp_path / "made"
    made.mkdir()
    (made / "cluster.yml").write_text(written[0])
    result = CliRunner().invoke(main, ["certs", "init", "--cluster", str(made / "cluster.yml")])
    assert result.exit_code == 0, result.output
    for node in (1, 2, 3):
        host = tmp_path / f"db{node}"
        host.mkdir()
        for name in copied[0].replace("$n", str(node)).split():
            shutil.copy(made / name, host)
        config = load(Flags(cluster=host / "cluster.yml", id=node), {})
        assert (config.me.host, config.warnings) == (f"db{node}", ())
