"""Imports some modules, and then forks a program for each launcher that connects: `server.py LISTENER_FD MODULE...`.

A program exits as any other does, except that the interpreter is not torn down. That would copy most of the server's
memory. So its threads are joined and its atexit handlers run, but the objects that are left get no finalizers.
"""

import atexit
import gc
import io
import marshal
import os
import select
import signal
import socket
import sys
import threading
import time
from contextlib import suppress
from importlib import import_module
from importlib.util import find_spec, module_from_spec
from types import ModuleType


def serve(listener: socket.socket) -> socket.socket:
    """Forks for each launcher and reports how its program ends. Only the child returns, with the connection."""
    launchers: dict[int, socket.socket] = {}
    wakeup, signalled = socket.socketpair()
    signalled.setblocking(False)
    signal.set_wakeup_fd(signalled.fileno())
    signal.signal(signal.SIGCHLD, lambda *_: None)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    events = select.poll()
    for file in (sys.stdin, listener, wakeup):
        events.register(file, select.POLLIN)
    reported: set[int] = set()
    while True:
        ready = dict(events.poll())
        is_orphaned = sys.stdin.fileno() in ready
        if wakeup.fileno() in ready:
            wakeup.recv(4096)
        for pid, launcher in list(launchers.items()):
            if is_orphaned or launcher.fileno() in ready:  # A program keeps its ID until its launcher has ended.
                os.kill(pid, signal.SIGKILL)
                os.waitpid(pid, 0)
                events.unregister(launcher)
                launchers.pop(pid).close()
                reported.discard(pid)
            elif pid not in reported and (end := os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)):
                reported.add(pid)
                with suppress(ConnectionError):
                    launcher.send(b"%d" % (end.si_status if end.si_code == os.CLD_EXITED else -end.si_status))
        if is_orphaned:
            sys.exit()
        if listener.fileno() in ready:
            launcher = listener.accept()[0]
            pid = os.fork()
            if pid == 0:
                break
            launchers[pid] = launcher
            events.register(launcher, select.POLLHUP)
    signal.set_wakeup_fd(-1)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    for inherited in (listener, wakeup, signalled, *launchers.values()):
        inherited.close()
    return launcher


def take_over(launcher: socket.socket) -> list[str]:
    """Gives this process the surroundings of a launcher, and returns the launcher's arguments."""
    with launcher, launcher.makefile("rb") as request:
        files = socket.recv_fds(launcher, 1, 4)[1]
        arguments, environment, folder, umask, group = marshal.load(request)
    if group is None:
        os.setsid()
    else:
        os.setpgid(0, group)
    os.chdir(folder)
    os.umask(umask)
    os.environ.update(environment)
    time.tzset()
    for number, name in enumerate(("stdin", "stdout", "stderr")):
        os.dup2(files[number], number)
        reopen(name)
    for file in files[3:]:
        os.write(file, b"%d\n" % os.getpid())
    for file in files:
        os.close(file)
    return list(arguments)


def reopen(name: str) -> None:
    """Replaces a standard stream, whose buffering Python has chosen for the server's file."""
    old = getattr(sys, name)
    buffering = 0 if isinstance(old.buffer, io.FileIO) else -1
    binary = open(old.fileno(), f"{old.mode}b", buffering, closefd=False)  # noqa: SIM115  # It stays open.
    by_line = name == "stderr" or binary.isatty()
    new = io.TextIOWrapper(binary, old.encoding, old.errors, "\n", by_line, old.write_through)
    setattr(sys, name, new)
    setattr(sys, f"__{name}__", new)


def run(option: str, program: str, *arguments: str) -> None:
    """Runs the program of -c or -m as `__main__`. runpy would undo that before the atexit handlers run."""
    source: str | bytes = program
    module = ModuleType("__main__")
    if option == "-m":
        spec = find_spec(program)
        if spec and spec.submodule_search_locations:
            spec = find_spec(f"{program}.__main__")
        assert spec is not None
        module = module_from_spec(spec)
        module.__name__ = "__main__"
        with open(str(spec.origin), "rb") as file:
            source = file.read()
    sys.modules["__main__"] = module
    sys.argv[:] = [getattr(module, "__file__", option), *arguments]
    exec(compile(source, getattr(module, "__file__", "<string>"), "exec"), vars(module))


def exit_quickly(code: int) -> None:
    """Ends the process. If a standard stream cannot be flushed, it returns, so that Python reports that as usual."""
    threading._shutdown()  # type: ignore[attr-defined]  # multiprocessing ends its children with the same two calls.
    atexit._run_exitfuncs()
    with suppress(OSError):
        for stream in (sys.stdout, sys.stderr, sys.__stdout__, sys.__stderr__):
            if stream is not None and not getattr(stream, "closed", False):
                stream.flush()
        os._exit(code)


def main(listener: str, *modules: str) -> None:
    gc.disable()
    for module in modules:
        import_module(module)
    gc.freeze()
    gc.enable()
    arguments = take_over(serve(socket.socket(fileno=int(listener))))
    try:
        run(*arguments)
    except SystemExit as end:
        if isinstance(end.code, int | None):
            exit_quickly(end.code or 0)
        raise
    exit_quickly(0)


if __name__ == "__main__":
    main(*sys.argv[1:])
