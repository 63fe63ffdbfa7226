"""Tests of faults that only the Ruby client can have."""

import shutil
import subprocess

import pytest

from tests.packaging.clients.nodes import FakeNode
from tests.packaging.clients.programs import CLIENTS, code_blocks
from tests.support.eventually import TIMEOUT_S, eventually

pytestmark = [
    pytest.mark.needs("Ruby"),
    pytest.mark.skipif(not shutil.which("grpc_tools_ruby_protoc"), reason="Debian's Ruby with gRPC is not installed"),
]

KILLS_READERS = """
require 'lockd'

def failing_stream = Lockd::Stream.new('127.0.0.1:1', :this_channel_is_insecure, {}, Lockd::Cluster.new([]))

first = failing_stream # This starts gRPC's own threads.
Thread.pass until first.ended_at
300.times do
  others = Thread.list
  stream = failing_stream
  started = Thread.list - others
  Thread.pass until stream.ended_at
  started.each { |thread| thread.kill.join }
end
GC.start
puts 'done'
"""


def test_a_thread_that_is_killed_while_it_closes_a_channel_does_not_abort_the_process() -> None:
    """Ruby kills all other threads when the main thread ends, so any program could abort at its exit."""
    command = ["ruby", "-I", str(CLIENTS / "ruby" / "lib"), "-e", KILLS_READERS]
    done = subprocess.run(command, capture_output=True, text=True)
    assert (done.returncode, done.stdout) == (0, "done\n"), done.stderr


FORKS = """
require 'lockd'

Lockd::Client.new(endpoints: [ARGV[0]], timeout: 60).lock('job') do
  [-> { print 'output ' }, -> { exit 3 }, -> { raise 'planned' }].each do |work|
    puts Process.wait2(fork(&work)).last.exitstatus
  end
end
"""


def test_readme_recipe_for_forks_keeps_the_output_and_exit_status_of_each_child() -> None:
    with FakeNode() as node:
        command = ["ruby", "-I", str(CLIENTS / "ruby" / "lib"), "-e", code_blocks("ruby")[1] + FORKS, node.endpoint]
        done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S)
        assert not node.holds
    assert done.stdout == "output 0\n3\n1\n", done.stderr
    assert "planned" in done.stderr
    assert done.returncode == 0


CLOSES_IN_A_CHILD = """
require 'lockd'

client = Lockd::Client.new(endpoints: [ARGV[0]], timeout: 60)
at_exit { client.close }
first = client.lock('job', ttl: 3600)
standby = Thread.new { client.lock('job') { puts 'held' } }
$stdin.read
GRPC::ActiveCall::Operation.prepend(Module.new do
  define_method(:cancel) { Process.pid == parent ? super() : puts('the child cancelled the call') }
end)
Process.wait(fork { nil })
first.release
standby.join
"""


def test_closing_the_client_in_a_forked_child_does_not_cancel_the_stream_of_its_parent() -> None:
    code = code_blocks("ruby")[1] + CLOSES_IN_A_CHILD
    with FakeNode() as node:
        command = ["ruby", "-I", str(CLIENTS / "ruby" / "lib"), "-e", code, node.endpoint]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
            try:
                eventually(lambda: node.state.waiters)
                output, _ = process.communicate(timeout=TIMEOUT_S)
            finally:
                process.kill()
    assert output == "held\n"
    assert process.returncode == 0


AT_THE_THREAD_LIMIT = """
require 'lockd'

time, refusals, told = 0, Queue.new, Queue.new
Lockd.define_singleton_method(:now) { time }
grant = Lockd::V1::LockResponse.new(token: 1, lease_remaining_ms: 100)
lock = Lockd::Lock.new(Struct.new(:closed).new(false), 'job', 0.1, grant, 0, '')
lock.on_lost { told << 'lost' }
lock.start { nil }
Lockd.define_singleton_method(:background) { raise ThreadError if refusals << true }
time = 0.04 # The renewal is due.
refusals.pop
time = 1
puts told.pop
"""


def test_holder_is_told_of_its_loss_if_no_thread_can_be_started_for_a_renewal() -> None:
    command = ["ruby", "-I", str(CLIENTS / "ruby" / "lib"), "-e", AT_THE_THREAD_LIMIT]
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S)
    assert (done.returncode, done.stdout) == (0, "lost\n"), done.stderr
