"""Creates virtual environments from the lock files in requirements/, and checks every package against its hash."""

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
LOCKS = ROOT / "requirements"
PIP = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
PACKAGES = "lib/python*/site-packages"
INSTALLED = "INSTALLER"
"""pip adds this file to a package's metadata once all of the package's modules and scripts are in place."""


def version_in(venv: Path) -> str | None:
    """Returns the Python version of an environment, or None if it is missing or an interrupted set-up left it without
    pip.
    """
    python = venv / "bin" / "python"
    if not python.exists():
        return None
    if not any(venv.glob(f"{PACKAGES}/pip-*.dist-info/{INSTALLED}")):
        return None
    ask = [str(python), "-c", "import pip, platform; print(platform.python_version())"]
    asked = subprocess.run(ask, capture_output=True, text=True)
    return asked.stdout.strip() if asked.returncode == 0 else None


def find_python(version: str) -> str:
    """Returns an interpreter with the given version, such as "3.15", or exits with advice.

    If PATH has none, and micromamba is available, it is installed from conda-forge into .pythons/.
    """
    if "{}.{}".format(*sys.version_info) == version:
        return sys.executable
    prefix = ROOT / ".pythons" / version
    own = str(prefix / "bin" / "python")
    for found in map(shutil.which, [f"python{version}", own]):
        if found and subprocess.run([found, "-c", "import venv, ensurepip"], capture_output=True).returncode == 0:
            return found
    if shutil.which("micromamba") is None:
        raise SystemExit(
            f"This needs Python {version} with its venv module. Put python{version} in PATH, or install micromamba, "
            "which will then fetch it."
        )
    create = ["micromamba", "create", "--quiet", "--yes", "--prefix", str(prefix), "--channel", "conda-forge"]
    subprocess.run([*create, f"python={version}"], check=True)
    return own


def make(venv: Path, base: str = sys.executable) -> str:
    """Creates an environment unless one exists with this interpreter's version, and returns the path of its Python."""
    wanted = subprocess.check_output([base, "-c", "import platform; print(platform.python_version())"], text=True)
    if version_in(venv) != wanted.strip():
        subprocess.run([base, "-m", "venv", "--clear", str(venv)], check=True)
    forget_incomplete_packages(venv)
    return str(venv / "bin" / "python")


def forget_incomplete_packages(venv: Path) -> None:
    """Removes the metadata that an interrupted pip has left, because pip would take those packages for installed."""
    for metadata in list(venv.glob(f"{PACKAGES}/*.dist-info")):
        if metadata.name.startswith("~") or not (metadata / INSTALLED).exists():  # pip renames what it uninstalls.
            shutil.rmtree(metadata)


def install(python: str, lock: str, *editable: str, bytecode: bool = True) -> None:
    """Installs the packages of a lock file, and then the `editable` folders without their dependencies.

    The build backends are installed first, also from a lock file. Build isolation is off, so that no other versions of
    them are used. If `bytecode` is false, modules are compiled only when they are first imported.
    """
    locked = [python, *PIP, "--require-hashes", "--no-build-isolation", "--use-pep517"]
    if not bytecode:
        locked.append("--no-compile")
    subprocess.run([*locked, "--requirement", str(LOCKS / "build.txt")], check=True)
    subprocess.run([*locked, "--requirement", str(LOCKS / f"{lock}.txt")], check=True)
    if editable:
        folders = [argument for folder in editable for argument in ("--editable", folder)]
        subprocess.run([python, *PIP, "--no-deps", "--no-build-isolation", *folders], check=True, cwd=ROOT)


def install_alone(tools: str, venv: Path, lock: str, project: str | Path) -> None:
    """Installs a project and the packages of a lock file, and nothing else, into an environment without pip.

    `project` is a folder or a wheel. `tools` is the Python of an environment that has the same interpreter and the
    build backends.
    """
    with tempfile.TemporaryDirectory() as wheels:
        making = [tools, "-m", "pip", "wheel", "--quiet", "--disable-pip-version-check", "--no-build-isolation"]
        needs = ["--require-hashes", "--use-pep517", "--requirement", str(LOCKS / f"{lock}.txt")]
        subprocess.run([*making, "--wheel-dir", wheels, *needs], check=True)
        subprocess.run([*making, "--wheel-dir", wheels, "--no-deps", str(project)], check=True)
        found = sorted(map(str, Path(wheels).glob("*.whl")))
        into = [tools, "-m", "pip", "--python", str(venv / "bin" / "python"), *PIP[2:]]
        subprocess.run([*into, "--no-index", "--no-deps", "--no-compile", *found], check=True)
