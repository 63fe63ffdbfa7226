"""Installs and uninstalls lockd and lockd-client in each order (see docs/adr/0024).

Each test has its own virtual environment, which borrows the dependencies from the environment of the tests.
"""

import subprocess
import sys
import sysconfig
import tomllib
from pathlib import Path

import pytest

from tests.conventions.sources import ROOT

OTHERS = sysconfig.get_path("purelib")
BUNDLED, APART = "lockd/_bundled/lockd_client", "lockd_client"
PIP = [sys.executable, "-m", "pip", "--disable-pip-version-check", "--quiet"]
CLIENT_ALONE = "import lockd_client"
THROUGH_LOCKD = (
    "import lockd.daemon.node, lockd.cli, lockd_client; assert lockd.LockdClient is lockd_client.LockdClient"
)

TOOZ_FINDS = "from stevedore import driver; print(driver.DriverManager('tooz.backends', 'lockd').driver.__name__)"


def run(*command, **options):
    done = subprocess.run(command, capture_output=True, text=True, **options)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def project_version() -> str:
    return str(tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"])


def build(source: Path, into: Path) -> str:
    run(*PIP, "wheel", "--no-deps", "--no-build-isolation", "--wheel-dir", str(into), str(source))
    (wheel,) = into.iterdir()
    return str(wheel)


@pytest.fixture(scope="module")
def wheels(tmp_path_factory) -> dict[str, str]:
    """Builds the wheels and returns their paths by distribution. `older` is a lockd-client of another version."""
    older = tmp_path_factory.mktemp("older-source") / "pyclient"
    run("cp", "-r", str(ROOT / "pyclient"), str(older))
    project = (older / "pyproject.toml").read_text()
    (older / "pyproject.toml").write_text(project.replace('\nversion = "', '\nversion = "0.0.'))
    sources = {"lockd": ROOT, "lockd-client": ROOT / "pyclient", "older": older}
    return {name: build(source, tmp_path_factory.mktemp(name)) for name, source in sources.items()}


class Environment:
    def __init__(self, folder: Path, wheels: dict[str, str]) -> None:
        run(sys.executable, "-m", "venv", "--without-pip", str(folder))
        self.wheels, self.python = wheels, str(folder / "bin" / "python")
        (self.packages,) = folder.glob("lib/python*/site-packages")
        (self.packages / "others.pth").write_text(OTHERS)  # This skips its .pth files, and so the checkout.

    def install(self, *names: str) -> None:
        for name in names:
            run(*PIP, "--python", self.python, "install", "--no-compile", "--no-deps", "--no-index", self.wheels[name])

    def uninstall(self, name: str) -> None:
        run(*PIP, "--python", self.python, "uninstall", "--yes", name)

    def client(self, program: str) -> str:
        """Runs a program, and returns where the `lockd_client` that it imported is installed."""
        where = "; import sys; print(sys.modules['lockd_client'].__path__[0])"
        found = run(self.python, "-c", program + where, cwd=self.packages.parent)
        return Path(found).relative_to(self.packages).as_posix()


@pytest.fixture
def environment(tmp_path, wheels) -> Environment:
    return Environment(tmp_path / "environment", wheels)


@pytest.mark.long("builds and installs wheels")
@pytest.mark.external
def test_lockd_package_installs_and_uninstalls_its_bundled_client(environment):
    environment.install("lockd")
    assert environment.client(CLIENT_ALONE) == environment.client(THROUGH_LOCKD) == BUNDLED
    environment.uninstall("lockd")
    assert [path.name for path in environment.packages.iterdir()] == ["others.pth"]


@pytest.mark.long("builds and installs wheels")
@pytest.mark.external
@pytest.mark.parametrize(
    ("first", "second", "gone"), [("lockd", "lockd-client", "lockd"), ("lockd-client", "lockd", "lockd-client")]
)
def test_both_packages_install_in_any_order_and_uninstall_independently(environment, first, second, gone):
    environment.install(first, second)
    assert environment.client(CLIENT_ALONE) == APART
    assert environment.client(THROUGH_LOCKD) == BUNDLED
    assert run(environment.python, "-c", TOOZ_FINDS, cwd="/") == "LockdDriver"  # Both register it; it is found once.
    environment.uninstall(gone)
    if gone == "lockd":
        assert environment.client(CLIENT_ALONE) == APART
    else:
        assert environment.client(CLIENT_ALONE) == environment.client(THROUGH_LOCKD) == BUNDLED


@pytest.mark.long("builds and installs wheels")
@pytest.mark.external
def test_lockd_uses_its_bundled_client_if_another_client_version_is_also_installed(environment):
    environment.install("older", "lockd")
    assert environment.client(THROUGH_LOCKD) == BUNDLED
    assert environment.client("import lockd_client, lockd; lockd.LockdClient()") == APART  # The client still works.
    a_node = "import lockd_client; from lockd.testing import InProcessLockd"
    done = subprocess.run([environment.python, "-c", a_node], cwd="/", capture_output=True, text=True)
    version = project_version()
    said = f"ImportError: lockd {version} works with lockd_client {version}, and this process has loaded 0.0.{version}"
    assert said in done.stderr


@pytest.mark.long("builds and installs wheels")
@pytest.mark.external
def test_bundled_client_is_found_after_pip_install_target(environment):
    """`pip install --target` creates such a folder."""
    target = environment.packages.parent / "target"
    run(
        *PIP, "install", "--no-compile", "--no-deps", "--no-index", "--target", str(target), environment.wheels["lockd"]
    )
    program = f"import sys; sys.path.insert(0, {str(target)!r}); {THROUGH_LOCKD}; print(lockd_client.__path__[0])"
    assert run(environment.python, "-c", program, cwd="/") == str(target / BUNDLED)


def test_an_editable_install_has_no_copy_of_the_client():
    """The tests' own environment is an editable install, made by `make set-up`."""
    assert not (Path(OTHERS) / BUNDLED / "__init__.py").exists()
