"""Checks the JavaScript modules of the web consoles, and the pictures of the manual."""

import graphlib
import re
from pathlib import Path

import pytest

from tests.conventions.sources import ROOT

SHARED = ROOT / "lockd/serving/http/console/files"
NODE = ROOT / "lockd/gateway/console/files"
WORKFLOWS = ROOT / "lockd/workflows/serving/console/files"
PICTURES = ROOT / "docs/pictures"

IMPORT = re.compile(r'^(?:import|export) (?:[^;]*? from )?"\./(.+?)";', re.MULTILINE)
PICTURE_BYTES_MAX = 80_000


def modules(*folders: Path) -> dict[str, str]:
    """Returns the source of each module by name. A later folder overrides an earlier one, as it does on the server."""
    return {path.name: path.read_text() for folder in folders for path in folder.glob("*.js")}


@pytest.mark.parametrize("folders", [(SHARED, NODE), (SHARED, WORKFLOWS)], ids=["lockd", "workflows"])
def test_console_modules_have_no_import_cycles(folders):
    imports = {name: set(IMPORT.findall(source)) for name, source in modules(*folders).items()}
    assert "home.js" in imports["frame.js"]
    assert set().union(*imports.values()) <= imports.keys()
    graphlib.TopologicalSorter(imports).prepare()  # This raises CycleError, which lists the modules.


@pytest.mark.parametrize("folder", [SHARED, NODE, WORKFLOWS], ids=["shared", "lockd", "workflows"])
def test_only_one_console_module_chooses_the_colours_of_badges(folder):
    assert {name for name, source in modules(folder).items() if re.search('class: ["`]badge', source)} <= {"badges.js"}


def test_source_files_named_in_the_diagram_exist():
    labels = re.findall(r'<text class="file"[^>]*>(.+?)</text>', (PICTURES / "one-lock.svg").read_text())
    assert labels
    assert [label for label in labels if not (ROOT / label).exists()] == []


def test_pictures_are_small():
    assert [path.name for path in PICTURES.iterdir() if path.stat().st_size > PICTURE_BYTES_MAX] == []
