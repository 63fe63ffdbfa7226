"""Measures how soon each client takes a lock again after its node is killed, frozen or cut off from its peers.

Each client is set up by its example in docs/clients/redis.md, with only the addresses replaced. Its program speaks the
protocol of `JsonProcess`. It answers the first request once it has started, and creates its client only at the second.
From then on, each request takes and releases a new lock, and returns true or an error's text.

The failed node is the leader and the one that the clients use. It stays away until all of them have a lock again.
"""

import contextlib
import re
import secrets
import shutil
import socket
import textwrap
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import httpx

from tests.suites.redis_clients.libraries import HERE, NODE, Missing, node, php, python, redis_py, ruby
from tests.suites.redis_clients.nodes import HOST, DivisibleCluster
from tests.support.eventually import TIMEOUT_S, eventually
from tests.support.examples import blocks
from tests.support.json_process import JsonProcess
from tests.support.ports import free_port
from tests.support.servers import serving

RETRY_S = 0.1

PYTHON = """
import json, sys
{imports}
input(), print("true", flush=True)
for number, line in enumerate(sys.stdin):
    try:
        if not number:
{setup}
        with locks.lock(json.loads(line)["name"], timeout=30):
            answer = True
    except Exception as error:
        answer = repr(error)
    print(json.dumps(answer), flush=True)
"""

JAVASCRIPT = """
import {{ createInterface }} from "node:readline";
{imports}
console.error = () => {{}};
async function connect() {{
{setup}
  return locks;
}}
let locks, count = 0;
for await (const line of createInterface({{ input: process.stdin }})) {{
  const {{ name }} = JSON.parse(line);
  try {{
    if (count++) locks ??= await connect();
    console.log(count === 1 || ((await locks.set(name, "1", {options})) === "OK" && (await locks.del(name)) === 1));
  }} catch (error) {{
    console.log(JSON.stringify(String(error)));
  }}
}}
"""

PHP = """
error_reporting(E_ERROR);
require 'Predis/autoload.php';
fgets(STDIN);
echo "true\\n";
while ($line = fgets(STDIN)) {{
    $name = json_decode($line)->name;
    try {{
        if (!isset($locks)) {{
{setup}
        }}
        $answer = $locks->set($name, '1', {options}) && $locks->del($name);
    }} catch (Exception $error) {{
        $answer = $error->getMessage();
        if ($locks instanceof Redis) unset($locks);
    }}
    echo json_encode($answer), "\\n";
}}
"""

RUBY = """
require "json"
require "redis"
$stdout.sync = true
gets
puts "true"
{setup}
while (line = gets)
  name = JSON.parse(line)["name"]
  begin
    puts locks.set(name, "1", nx: true, ex: 30) && locks.del(name) == 1
  rescue Redis::BaseError => error
    puts error.message.to_json
  end
end
"""


class Site:
    """Contains the addresses of a running cluster, with the node that will fail in first place."""

    def __init__(self, ports: Sequence[int], folder: Path, stack: contextlib.ExitStack) -> None:
        self.ports, self._folder, self._stack = ports, folder, stack
        self._proxy_port = 0

    def example(self, language: str, containing: str) -> str:
        """Returns an example with this site's ports. Where it lists hosts for one port, it gets a list of ports."""
        (code,) = [each for each in blocks("clients/redis.md", "Failover", language) if containing in each]
        code = re.sub(r'"db(\d)", 6380', lambda host: f'"{HOST}", {self.ports[int(host[1]) - 1]}', code)
        code = re.sub(r"\bdb(\d):6380", lambda host: f"{HOST}:{self.ports[int(host[1]) - 1]}", code)
        code = re.sub(r"""["']db(\d)["']""", lambda host: str(self.ports[int(host[1]) - 1]), code)
        code = re.sub(r"host(: host)?, port: 6380", f'host: "{HOST}", port: host', code)
        return code.replace("$host, 'port' => 6380", f"'{HOST}', 'port' => $host")

    def haproxy(self) -> int:
        """Starts HAProxy unless it is running, and returns its port."""
        if not self._proxy_port:
            if not (program := shutil.which("haproxy", path="/usr/sbin:/usr/bin")):
                raise Missing("HAProxy")
            port = self._proxy_port = free_port()
            folder = self._folder / f"haproxy-{port}"
            folder.mkdir()
            (folder / "haproxy.cfg").write_text(self.example("haproxy", "listen").replace(":6390", f":{port}"))
            self._stack.enter_context(serving([program, "-db", "-f", "haproxy.cfg"], folder, partial(_listens, port)))
        return self._proxy_port


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


def _split_imports(code: str) -> dict[str, str]:
    imports, _, setup = code.partition("\n\n")
    return {"imports": imports, "setup": textwrap.indent(setup, 12 * " ")}


def _redis_py(version: str, site: Site) -> list[str]:
    return [*redis_py(version), "-c", PYTHON.format(**_split_imports(site.example("python", "Sentinel")))]


def _javascript(package: str, options: str, site: Site) -> list[str]:
    code = JAVASCRIPT.format(**_split_imports(site.example("js", f'from "{package}"')), options=options)
    return ["env", "-C", str(NODE), *node(), "--input-type=module", "--eval", code]


def _predis(site: Site) -> list[str]:
    return [*php(), "-r", PHP.format(setup=site.example("php", "Predis"), options="'EX', 30, 'NX'")]


def _phpredis(site: Site) -> list[str]:
    setup = site.example("php", "new Redis").replace("6390", str(site.haproxy()))
    return [*php(), "-r", PHP.format(setup=setup, options="['nx', 'ex' => 30]")]


Client = Callable[[Site], list[str]]

CLIENTS: Mapping[str, Client] = {
    "redis-py 5.2.1": partial(_redis_py, "5.2.1"),
    "redis-py 7.1.0": partial(_redis_py, "7.1.0"),
    "redis-py newest": partial(_redis_py, ""),
    "ioredis": partial(_javascript, "ioredis", '"EX", 30, "NX"'),
    "node-redis": partial(_javascript, "redis", "{ NX: true, EX: 30 }"),
    "Predis": _predis,
    "redis-rb": lambda site: [*ruby(), "-e", RUBY.format(setup=site.example("ruby", "sentinels"))],
    "phpredis behind HAProxy": _phpredis,
    "an imitation of Jedis's pool": lambda site: [*python(), str(HERE / "jedis_imitation.py"), *map(str, site.ports)],
}


@contextlib.contextmanager
def _killed(cluster: DivisibleCluster, id: int) -> Iterator[None]:
    cluster.kill(id)
    yield
    cluster.start(id)


Fault = Callable[[DivisibleCluster, int], contextlib.AbstractContextManager[None]]

FAULTS: Mapping[str, Fault] = {
    "killed": _killed,
    "frozen": DivisibleCluster.paused,
    "cut off": DivisibleCluster.cut_off,
}


def recoveries(
    folder: Path, clients: Mapping[str, Client], faults: Mapping[str, Fault]
) -> Iterator[tuple[str, str, float, float]]:
    """Yields each fault and client, with the seconds from the fault to a lock for an old process and for a new one."""
    with contextlib.ExitStack() as outer:
        cluster = outer.enter_context(DivisibleCluster(folder, outer))
        cluster.start()
        for title, fault in faults.items():
            with contextlib.ExitStack() as stack:
                failing = cluster.wait_until_healthy()
                site = Site([cluster.redis_ports[id] for id in (failing, *cluster.others(failing))], folder, stack)
                processes = []
                for client in clients.values():
                    command = client(site)
                    processes += [_old_process(command, cluster, failing, stack), _new_process(command, stack)]
                with fault(cluster, failing), ThreadPoolExecutor(len(processes)) as threads:
                    seconds = list(threads.map(partial(_seconds_to_a_lock, time.monotonic()), processes))
            for name, old_s, new_s in zip(clients, seconds[::2], seconds[1::2], strict=True):
                yield title, name, old_s, new_s


def _new_process(command: list[str], stack: contextlib.ExitStack) -> JsonProcess:
    process = stack.enter_context(JsonProcess(command, within=2 * TIMEOUT_S))
    assert process.call("start") is True
    return process


def _old_process(command: list[str], cluster: DivisibleCluster, id: int, stack: contextlib.ExitStack) -> JsonProcess:
    """Returns a process whose latest lock came from this node."""

    def start() -> JsonProcess | None:
        before, process = _locks_granted(cluster, id), _new_process(command, stack)
        if process.call("lock", name=secrets.token_hex(8)) is True and _locks_granted(cluster, id) > before:
            return process
        process.kill()
        return None

    process = eventually(start, 2 * TIMEOUT_S)
    assert process is not None
    return process


def _locks_granted(cluster: DivisibleCluster, id: int) -> float:
    text = httpx.get(f"http://{HOST}:{cluster.http_ports[id]}/metrics", timeout=TIMEOUT_S, trust_env=False).text
    return sum(map(float, re.findall(r'lockd_calls_total\{method="Redis.SET",outcome="OK"\} (\S+)', text)))


def _seconds_to_a_lock(since: float, process: JsonProcess) -> float:
    def has_lock() -> bool:
        answer = process.call("lock", name=secrets.token_hex(8))
        assert answer is not False, "a failure looked like a lock that is taken"
        return answer is True

    eventually(has_lock, 2 * TIMEOUT_S, every_s=RETRY_S)
    return time.monotonic() - since
