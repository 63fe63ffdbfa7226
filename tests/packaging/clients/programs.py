"""Builds the clients in packaging/clients as their READMEs say, and runs their programs.

Each client has a program named `trial`, which reads one command from each line of its input and prints the answer. An
error is printed by its name, or as `Refused REASON`. The program also prints `lost` whenever it loses a lock.

    open ENDPOINTS TIMEOUT CA_FILE TOKEN   Replaces the client, and prints `opened`. A dash stands for no value.
    close                                  Closes the client, and prints `closed`.
    lock NAME TTL WAIT [SLOTS TAKE]        Prints `held TOKEN`. WAIT is a number of seconds, or `for-ever`.
    release NAME                           Prints `released`.
    shutdown NAME                          Starts a release, closes the client meanwhile, and prints `closed`.
    standby NAME                           Waits for the lock in the background, and prints `started` if it is granted.
    message                                Prints the message of the last error.
    slots NAME                             Prints the numbers of the slots that are held.
    spin NAME                              Checks the lock in a busy loop until it is lost.
    block NAME WAY                         Holds the lock in a block, leaves the block in this way, and prints `left`.
    using NAME WAY                         Does the same with the client's second form of block, if it has one.
    many PREFIX COUNT                      Takes and releases this many locks concurrently, and prints `done`.
    truncated PREFIX                       Takes and releases a lock whose name ends in half a character; prints `done`.
    wait NAME                              Starts to wait for the lock in the background.
    interrupt                              Interrupts that wait, and prints `interrupted`.
    exhaust                                In Java only, lets the client start no more threads, and prints `exhausted`.
"""

import fcntl
import os
import queue
import re
import shutil
import subprocess
import sys
import threading
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from tests.conventions.sources import ROOT
from tests.packaging.clients.nodes import http_endpoint
from tests.support.eventually import TIMEOUT_S

CLIENTS = ROOT / "packaging" / "clients"
GO_PACKAGES = Path("/usr/share/gocode")  # Debian installs Go libraries here.
MAVEN_REPOSITORY = Path("/usr/share/maven-repo")
PYTHON38 = os.environ.get("PYTHON38") or str(ROOT / ".python38" / "bin" / "python")  # See `make python38`.
OLDEST_PYTHON = shutil.which(PYTHON38) or sys.executable
"""The single-file client runs on Python 3.8 if that is installed, as it is by `.ci/run --all`."""
QUICK = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")  # These options save CPU time in a short-lived JVM.
ENDED = "(the program has ended)"


class Missing(Exception):
    """A program or library that a client needs is not installed. The message names it."""


def _need(condition: object, what: str) -> None:
    if not condition:
        raise Missing(what)


def _run(*command: str | Path, folder: Path, **environment: str) -> str:
    done = subprocess.run(command, cwd=folder, env={**os.environ, **environment}, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@dataclass(frozen=True)
class Client:
    """The commands that run a client's programs, and the ways in which its language can leave a block."""

    trial: list[str]
    sample: list[str]
    example: list[str]
    ways_out: tuple[str, ...]
    uses_http: bool = False
    blocks: tuple[str, ...] = ("block",)


def code_blocks(language: str) -> list[str]:
    """Returns the examples in a client's README."""
    return re.findall(r"^```\w+\n(.*?)^```$", (CLIENTS / language / "README.md").read_text(), re.M | re.S)


def _write_example(language: str, file: Path, endpoint: str) -> None:
    """Writes the first example in a client's README to a file, with `endpoint` in place of each node's address."""
    file.parent.mkdir(exist_ok=True)
    file.write_text(re.sub(r"db\d:208[01]", endpoint, code_blocks(language)[0]))


def node(into: Path, endpoint: str) -> Client:
    """The example imports the packed archive, so it fails if package.json leaves out a file."""
    folder = CLIENTS / "node"
    _need(shutil.which("node") and shutil.which("npm"), "Node and npm")
    with (folder / "package.json").open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # Both commands write to the folder, which parallel test processes share.
        if not (folder / "node_modules" / "@grpc").exists():
            _run("npm", "ci", "--no-audit", "--no-fund", folder=folder)
        archive = _run("npm", "pack", "--offline", folder, folder=into).split()[-1]
    installed = into / "node_modules" / "lockd-client"
    installed.mkdir(parents=True)
    _run("tar", "--extract", "--strip-components=1", "--file", into / archive, folder=installed)
    (installed / "node_modules").symlink_to(folder / "node_modules")
    _write_example("node", into / "example.mjs", endpoint)
    files = (folder / "trial.js", folder / "sample.js", into / "example.mjs")
    trial, sample, example = (["node", str(file)] for file in files)
    return Client(trial, sample, example, ("return", "throw", "reject"), blocks=("block", "using"))


def build_go(source: Path, into: Path, *packages: str) -> Path:
    """Builds packages of the Go client in `source`, which is `into`/src/lockd, and returns their directory."""
    grpc = GO_PACKAGES / "src" / "google.golang.org" / "grpc"
    _need(shutil.which("go") and grpc.exists(), "Debian's Go with gRPC")
    built = into / "bin"
    built.mkdir()
    paths = {"GOPATH": f"{into}{os.pathsep}{GO_PACKAGES}", "GO111MODULE": "off"}
    _run("go", "build", "-ldflags=-s -w", "-o", built, *packages, folder=source, **paths)
    return built


def go(into: Path, endpoint: str) -> Client:
    source = shutil.copytree(CLIENTS / "go", into / "src" / "lockd")
    _write_example("go", source / "example" / "main.go", endpoint)
    built = build_go(source, into, "./trial", "./sample", "./example")
    trial, sample, example = ([str(built / name)] for name in ("trial", "sample", "example"))
    return Client(trial, sample, example, ("return", "error", "panic", "goexit", "cancel"))


def ruby(into: Path, endpoint: str) -> Client:
    """All three programs use the installed gem."""
    _need(shutil.which("gem") and shutil.which("grpc_tools_ruby_protoc"), "Debian's Ruby with gRPC")
    source, gems = shutil.copytree(CLIENTS / "ruby", into / "ruby"), str(into / "gems")
    _run("gem", "build", "--output", "built.gem", folder=source)
    _run("gem", "install", "--local", "--no-document", "built.gem", folder=source, GEM_HOME=gems)
    _write_example("ruby", source / "example.rb", endpoint)
    ruby = ["env", f"GEM_HOME={gems}", "ruby"]
    trial, sample, example = ([*ruby, str(source / f"{name}.rb")] for name in ("trial", "sample", "example"))
    return Client(trial, sample, example, ("next", "return", "break", "throw", "raise", "timeout", "kill"))


def java(into: Path, endpoint: str) -> Client:
    """Maven builds the client, and the programs run with the class path that pom.xml gives."""
    needed = ("io/grpc/grpc-netty", *(f"org/codehaus/mojo/{name}-maven-plugin" for name in ("exec", "build-helper")))
    _need(all(map(shutil.which, ("javac", "mvn", "protoc"))), "Debian's Java with Maven and protoc")
    _need(all((MAVEN_REPOSITORY / path).exists() for path in needed), "Debian's libgrpc-java with the Maven plugins")
    source = shutil.copytree(CLIENTS / "java", into / "java", ignore=shutil.ignore_patterns("target"))
    _run("./generate", ROOT / "lockd" / "proto", folder=source)
    maven = ("mvn", "--quiet", "--batch-mode", "--offline", f"-Dmaven.repo.local={MAVEN_REPOSITORY}", "-Pdebian")
    print_path = ("exec:exec", "-Dexec.args=-XshowSettings:properties -classpath %classpath -version")
    _run(*maven, "compile", *print_path, "-Dexec.outputFile=settings", folder=source, MAVEN_OPTS=" ".join(QUICK))
    listed = re.search(r"java\.class\.path = (.*?)\n +java\.", (source / "settings").read_text(), re.S)
    assert listed
    path = os.pathsep.join([*listed[1].split(), str(source)])
    _write_example("java", source / "Example.java", endpoint)
    programs = ("Trial", "Sample", "Example")
    compiler = ("javac", *(f"-J{option}" for option in QUICK), "--release", "11", "-proc:none", "-cp", path)
    _run(*compiler, *(f"{name}.java" for name in programs), folder=source)
    # Debian's Netty needs this library for TLS, and looks for it under another name.
    shutil.copy(next(Path("/usr/lib").glob("*/jni/libnetty-tcnative.so")), into / "libnetty_tcnative.so")
    trial, sample, example = (["java", *QUICK, f"-Djava.library.path={into}", "-cp", path, name] for name in programs)
    return Client(trial, sample, example, ("return", "throw", "interrupt"))


def python(into: Path, endpoint: str) -> Client:
    """The programs run beside a copy of the client, without any installed packages."""
    if shutil.which(PYTHON38):
        assert _run(PYTHON38, "--version", folder=into).startswith("Python 3.8.")
    for file in (CLIENTS / "python").glob("*.py"):
        shutil.copy(file, into)
    _write_example("python", into / "example.py", http_endpoint(endpoint))
    python = [OLDEST_PYTHON, "-ES"]
    trial, sample, example = ([*python, str(into / f"{name}.py")] for name in ("trial", "sample", "example"))
    ways_out = ("return", "raise", "exit", "interrupt")
    return Client(trial, sample, example, ways_out, uses_http=True, blocks=("block", "using"))


LANGUAGES: dict[str, Callable[[Path, str], Client]] = {
    "node": node,
    "go": go,
    "ruby": ruby,
    "java": java,
    "python": python,
}
"""Each function builds a client in an empty directory. Its README's example will connect to the given endpoint."""


@dataclass
class Program:
    """Runs a `trial` program until the `with` block ends. `timeout` is the timeout of its calls, in seconds."""

    client: Client
    endpoints: list[str]
    timeout: float = 10.0

    def __enter__(self) -> Self:
        command = [*self.client.trial, self._addresses(*self.endpoints), str(self.timeout)]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self._lines: queue.SimpleQueue[str] = queue.SimpleQueue()
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        with self.process:
            self._reader.join()

    def _addresses(self, *endpoints: str) -> str:
        return ",".join(map(http_endpoint, endpoints) if self.client.uses_http else endpoints)

    def _read(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            self._lines.put(line.strip())
        self._lines.put(ENDED)

    def tell(self, command: str) -> None:
        assert self.process.stdin is not None
        self.process.stdin.write(f"{command}\n")
        self.process.stdin.flush()

    def says(self) -> str:
        """Returns the program's next line."""
        return self._lines.get(timeout=TIMEOUT_S)

    def has_answered(self) -> bool:
        """Returns whether the program has printed a line that has not been read."""
        return not self._lines.empty()

    def ask(self, command: str) -> str:
        self.tell(command)
        return self.says()

    def open(self, *endpoints: str, timeout: float = 60.0, ca_file: Path | str = "-", token: str = "-") -> None:
        """Replaces the program's client, and discards whatever the previous one has printed."""
        self.tell(f"open {self._addresses(*endpoints)} {timeout} {ca_file} {token}")
        while (line := self.says()) != "opened":
            assert not line.startswith(("Refused", ENDED)), line
