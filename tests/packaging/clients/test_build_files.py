"""The build files of the clients in other languages agree with their code, and their stubs with lockd.proto."""

import base64
import gzip
import json
import re
import shutil
import subprocess
from pathlib import Path
from xml.etree import ElementTree

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto

import lockd
from lockd_client.proto import lockd_pb2
from tests.packaging.clients.programs import CLIENTS


def go_descriptor() -> bytes:
    code = (CLIENTS / "go" / "lockdpb" / "lockd.pb.go").read_text().partition("bytes of a gzipped")[2]
    return gzip.decompress(bytes.fromhex("".join(re.findall(r"0x(\w\w),", code))))


def ruby_descriptor() -> bytes:
    code = (CLIENTS / "ruby" / "lib" / "lockd_pb.rb").read_text()
    return base64.b64decode(code.partition("unpack1('m'))")[2].partition("BASE64\n")[0])


def definitions(descriptor: bytes) -> set[tuple[object, ...]]:
    """Returns the fields, enum values and methods of a serialized .proto file."""
    file = FileDescriptorProto.FromString(descriptor)
    return {
        *((m.name, f.name, f.number, f.type, f.type_name, f.label) for m in file.message_type for f in m.field),
        *((enum.name, value.name, value.number) for enum in file.enum_type for value in enum.value),
        *((each.name, rpc.name, rpc.input_type, rpc.output_type) for each in file.service for rpc in each.method),
    }


@pytest.mark.parametrize("read", [go_descriptor, ruby_descriptor])
def test_generated_go_and_ruby_code_is_a_subset_of_the_proto_file(read) -> None:
    """The code may lack newer fields, so a change to lockd.proto does not require every language's tools."""
    generated = definitions(read())
    assert ("Mode", "SLOTS", lockd_pb2.SLOTS) in generated
    assert generated - definitions(lockd_pb2.DESCRIPTOR.serialized_pb) == set(), "run the client's ./generate"


def test_go_mod_requires_exactly_the_modules_that_the_code_imports() -> None:
    required = re.findall(r"^\t(\S+) v[\d.]+$", (CLIENTS / "go" / "go.mod").read_text(), re.M)
    code = "\n".join(file.read_text() for file in (CLIENTS / "go").rglob("*.go"))
    imported = set(re.findall(r'^\t(?:\w+ )?"(\w+\.[\w.]+/[^"]+)"$', code, re.M))
    modules = {next((module for module in required if f"{path}/".startswith(f"{module}/")), path) for path in imported}
    assert modules == set(required) != set()


def test_the_clients_have_the_version_of_lockd() -> None:
    gemspec = (CLIENTS / "ruby" / "lockd-client.gemspec").read_text()
    assert json.loads((CLIENTS / "node" / "package.json").read_text())["version"] == lockd.__version__
    assert f"spec.version = '{lockd.__version__}'" in gemspec
    assert f'__version__ = "{lockd.__version__}"' in (CLIENTS / "python" / "lockd_http.py").read_text()
    assert ElementTree.parse(CLIENTS / "java" / "pom.xml").findtext("{*}version") == lockd.__version__
    assert f"lockd:lockd-client:{lockd.__version__}`" in (CLIENTS / "java" / "README.md").read_text()


@pytest.mark.external
@pytest.mark.skipif(not shutil.which("node"), reason="Node is not installed")
def test_node_package_is_prepared_without_a_posix_shell(tmp_path: Path) -> None:
    """On Windows, npm runs scripts with cmd.exe."""
    ignored = shutil.ignore_patterns("node_modules", "*.proto")
    package = shutil.copytree(CLIENTS / "node", tmp_path / "packaging" / "clients" / "node", ignore=ignored)
    program, *arguments = json.loads((package / "package.json").read_text())["scripts"]["prepare"].split()
    assert program == "node"

    def prepares() -> bool:
        return subprocess.run([program, *arguments], cwd=package, capture_output=True).returncode == 0

    assert not prepares()
    original = tmp_path / "lockd" / "proto" / "lockd.proto"
    original.parent.mkdir(parents=True)
    original.write_text("the protocol")
    assert prepares()
    original.unlink()
    assert prepares()
    assert (package / "lockd.proto").read_text() == "the protocol"
