"""An SMTP server on loopback that stores the mail it accepts and can be told to refuse some."""

import base64
import socketserver
import ssl
import threading
from contextlib import suppress
from email import message_from_string, policy
from email.message import EmailMessage
from types import TracebackType
from typing import Self

HANG_UP = "hang up"


class _Session(socketserver.StreamRequestHandler):
    server: Mailbox

    def handle(self) -> None:
        self._recipient, self._is_encrypted, self._is_logged_in = "", False, False
        with suppress(OSError):
            if self.server.implicit_tls:
                self._start_tls()
            self._say("220 test")
            while line := self.rfile.readline().decode().strip():
                verb = line.split()[0].upper()
                self.server.commands.append(verb)
                reply = self._reply(verb, line)
                if reply == HANG_UP:
                    return
                self._say(reply)
                if verb == "STARTTLS":
                    self._start_tls()

    def finish(self) -> None:
        super().finish()
        self.connection.close()

    def _reply(self, verb: str, line: str) -> str:
        server = self.server
        match verb:
            case "EHLO" if not server.knows_ehlo:
                return "502 unknown command"
            case "EHLO":
                starttls = ["STARTTLS"] if server.tls and not self._is_encrypted else []
                return "".join(f"250-{each}\r\n" for each in ("test", *starttls, *server.extensions)) + "250 AUTH PLAIN"
            case "STARTTLS":
                return "220 go on"
            case "AUTH":
                self._is_logged_in = tuple(base64.b64decode(line.split()[2]).decode().split("\0")[1:]) == server.login
                return "235 welcome" if self._is_logged_in else "535 wrong password"
            case "MAIL" if server.login and not self._is_logged_in:
                return "530 authentication required"
            case "RCPT":
                self._recipient = line.partition(":")[2].strip("<>")
                if self._recipient.startswith("nobody@"):
                    return "550 no such user"
                return server.refusals.get((verb, self._recipient), "250 yes")
            case "DATA":
                return server.refusals.get((verb, self._recipient)) or self._receive()
        return "221 bye" if verb == "QUIT" else "250 yes"

    def _receive(self) -> str:
        self._say("354 go on")
        text = b"".join(iter(self.rfile.readline, b".\r\n")).decode()
        if refusal := self.server.refusals.get(("content", self._recipient)):
            return refusal
        self.server.encrypted.append(self._is_encrypted)
        self.server.mails.append(message_from_string(text, policy=policy.default))
        self.server.recipients.append(self._recipient)
        if delay := self.server.delays.get(self._recipient):
            delay.wait()
        return "250 taken"

    def _start_tls(self) -> None:
        assert self.server.tls
        self.rfile.close()
        self.connection = self.server.tls.wrap_socket(self.connection, server_side=True)
        self.rfile = self.connection.makefile("rb")
        self._is_encrypted = True

    def _say(self, line: str) -> None:
        self.connection.sendall(f"{line}\r\n".encode())


class Mailbox(socketserver.ThreadingTCPServer):
    """A fake SMTP server. `refusals` maps a stage (RCPT, DATA or content) and a recipient to a reply or HANG_UP.

    `delays` maps a recipient to an event. The server stores such a mail at once, but confirms it only after the event.
    """

    allow_reuse_address = True
    daemon_threads = True

    def __init__(self, port: int = 0) -> None:
        super().__init__(("127.0.0.1", port), _Session)
        self.address = f"127.0.0.1:{self.server_address[1]}"
        self.refusals: dict[tuple[str, str], str] = {}
        self.delays: dict[str, threading.Event] = {}
        self.extensions: list[str] = []
        self.tls: ssl.SSLContext | None = None
        self.implicit_tls = False
        self.knows_ehlo = True
        self.login: tuple[str, str] | None = None
        self.commands: list[str] = []
        self.mails: list[EmailMessage] = []
        self.recipients: list[str] = []
        self.encrypted: list[bool] = []

    def __enter__(self) -> Self:
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        for delay in self.delays.values():
            delay.set()
        self.shutdown()
        self.server_close()
