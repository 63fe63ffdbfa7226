"""Has a fork server run a program in place of this process: `launcher.py ADDRESS [--pid-fd FD] -c|-m ...`.

It uses the C modules behind `signal` and `socket`, because importing those two would double its cost.
"""

import _signal  # type: ignore[import-not-found]  # It has no stubs.
import _socket
import marshal
import os
import sys


def main(address: str, *arguments: str) -> None:
    files = [0, 1, 2]
    if arguments[0] == "--pid-fd":
        files.append(int(arguments[1]))
        arguments = arguments[2:]
    _signal.signal(_signal.SIGINT, _signal.SIG_IGN)  # Ctrl-C also reaches the program, which decides how to end.
    # If this process leads a session or a group, the program gets one of its own.
    group = None if os.getsid(0) == os.getpid() else 0 if os.getpgrp() == os.getpid() else os.getpgrp()
    server = _socket.socket(_socket.AF_UNIX)
    server.connect(address)
    packed = b"".join(file.to_bytes(4, sys.byteorder) for file in files)
    server.sendmsg([b"."], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, packed)])
    server.sendall(marshal.dumps((arguments, dict(os.environ), os.getcwd(), os.umask(0), group)))
    for file in files:
        os.close(file)
    reply = server.recv(16)
    code = int(reply) if reply else -_signal.SIGABRT
    if code < 0:
        _signal.signal(_signal.SIGINT, _signal.SIG_DFL)
        _signal.signal(_signal.SIGPIPE, _signal.SIG_DFL)
        os.kill(os.getpid(), -code)
    os._exit(code)


if __name__ == "__main__":
    main(*sys.argv[1:])
