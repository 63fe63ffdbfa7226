"""The clients in packaging/clients, each as a program that takes a command a line."""

import os
import queue
import re
import shutil
import subprocess
import threading
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from tests.conventions.sources import ROOT
from tests.support.eventually import stretched

CLIENTS = ROOT / "packaging" / "clients"
GO_PACKAGES = Path("/usr/share/gocode")  # Debian's
JARS = Path("/usr/share/java")
NAMED_JARS = (
    *(f"grpc-{part}" for part in ("api", "context", "core", "netty", "protobuf", "protobuf-lite", "stub")),
    *("guava", "perfmark-api", "perfmark-impl", "protobuf"),
)
QUICK = "-XX:TieredStopAtLevel=1"  # what runs for seconds is not worth the second compiler
ANSWER_WITHIN_S = 60.0


class Missing(Exception):
    """The message names what a client needs and is not there."""


def _need(condition: object, what: str) -> None:
    if not condition:
        raise Missing(what)


def _run(*command: str, folder: Path, **environment: str) -> None:
    done = subprocess.run(command, cwd=folder, env={**os.environ, **environment}, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


@dataclass(frozen=True)
class Client:
    """The commands of its two programs."""

    trial: list[str]
    sample: list[str]


def node(_into: Path) -> Client:
    folder = CLIENTS / "node"
    _need(shutil.which("node") and shutil.which("npm"), "Node and npm")
    if not (folder / "node_modules" / "@grpc").exists():
        _run("npm", "ci", "--no-audit", "--no-fund", folder=folder)
    return Client(["node", str(folder / "trial.js")], ["node", str(folder / "sample.js")])


def go(into: Path) -> Client:
    packages = GO_PACKAGES / "src" / "google.golang.org" / "grpc"
    _need(shutil.which("go") and shutil.which("protoc-gen-go-grpc") and packages.exists(), "Debian's Go with gRPC")
    source = into / "src" / "lockd"
    shutil.copytree(CLIENTS / "go", source)
    _run("./generate", str(ROOT / "lockd" / "proto"), folder=source)
    path = f"{into}{os.pathsep}{GO_PACKAGES}"
    built = into / "bin"
    built.mkdir()
    _run("go", "build", "-o", str(built), "./trial", "./sample", folder=source, GOPATH=path, GO111MODULE="off")
    return Client([str(built / "trial")], [str(built / "sample")])


def ruby(into: Path) -> Client:
    _need(shutil.which("grpc_tools_ruby_protoc"), "Debian's Ruby with gRPC")
    source = into / "ruby"
    shutil.copytree(CLIENTS / "ruby", source)
    _run("./generate", str(ROOT / "lockd" / "proto"), folder=source)
    ruby = ["ruby", "-I", str(source / "lib")]
    return Client([*ruby, str(source / "trial.rb")], [*ruby, str(source / "sample.rb")])


def java(into: Path) -> Client:
    jars = [JARS / f"{name}.jar" for name in NAMED_JARS]
    jars += [jar for jar in JARS.glob("netty-*.jar") if not re.search(r"-[\d.]+(Final)?$|-all", jar.stem)]
    _need(shutil.which("javac") and shutil.which("grpc_java_plugin"), "Debian's Java with its gRPC plugin")
    _need(all(jar.exists() for jar in jars), "Debian's libgrpc-java")
    source = into / "java"
    shutil.copytree(CLIENTS / "java", source)
    _run("./generate", str(ROOT / "lockd" / "proto"), folder=source)
    path = os.pathsep.join([*map(str, jars), str(into / "classes")])
    files = [str(file) for part in ("generated", "src") for file in (source / part).rglob("*.java")]
    compiler = ["javac", QUICK.replace("-XX", "-J-XX"), "-nowarn", "-cp", path, "-d", str(into / "classes")]
    _run(*compiler, *files, str(source / "Trial.java"), str(source / "Sample.java"), folder=source)
    java = ["java", QUICK, "-cp", path]
    return Client([*java, "Trial"], [*java, "Sample"])


LANGUAGES: dict[str, Callable[[Path], Client]] = {"node": node, "go": go, "ruby": ruby, "java": java}
"""By its folder: what makes a client ready in an empty folder."""


@dataclass
class Program:
    """One process. `timeout`: seconds for each of its calls. To be left: that ends it."""

    command: list[str]
    endpoints: list[str]
    timeout: float = 10.0

    def __enter__(self) -> Self:
        command = [*self.command, ",".join(self.endpoints), str(self.timeout)]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self._lines: queue.SimpleQueue[str] = queue.SimpleQueue()
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        with self.process:
            self._reader.join()

    def _read(self) -> None:
        assert self.process.stdout is not None
        for line in self.process.stdout:
            self._lines.put(line.strip())

    def tell(self, command: str) -> None:
        assert self.process.stdin is not None
        self.process.stdin.write(f"{command}\n")
        self.process.stdin.flush()

    def says(self) -> str:
        """Its next line."""
        return self._lines.get(timeout=stretched(ANSWER_WITHIN_S))

    def ask(self, command: str) -> str:
        self.tell(command)
        return self.says()
