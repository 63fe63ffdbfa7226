"""Provides a drop-in replacement for Ensembl's HandoverClient, which submits databases to `lockd handover serve`.

    from lockd_client.handover import HandoverClient

    client = HandoverClient("http://localhost:2181/")
    token = client.submit_handover({
        "src_uri": "mysql://user:password@host:3306/homo_sapiens_core_100_38",
        "contact": "me@example.org",
        "comment": "new genes",
    })
    client.retrieve_handover(token)[0]["message"]

An existing script needs only this import and the new URI. docs/workflows/ensembl.md lists the other differences.
"""

import logging
import os
import re
import uuid
from collections.abc import Iterable, Mapping
from datetime import timedelta
from typing import Any
from urllib.parse import urlsplit

from lockd_client._config.settings import ClientArguments
from lockd_client._ensembl.http import TIMEOUT_S, Conflict, NoAnswer, NotFound, NotTaken, Service, ServiceError
from lockd_client._ensembl.uris import with_absolute_paths
from lockd_client.errors import InvalidArgument

__all__ = ["Conflict", "HandoverClient", "NoAnswer", "NotFound", "NotTaken", "ServiceError"]

ADDRESS = "http://localhost:2181/"
DRY_RUN_S = 3600.0

_log = logging.getLogger(__name__)
_HANDOVERS = "handovers"
_MAIL = re.compile(r"[^@\s]+@[^@\s]+\.[^@\s]+")
_DATABASE = re.compile(r"(mysql|mariadb)(\+\w+)?://[^/]+/[^/?]+(\?.*)?|sqlite(\+\w+)?:///.+", re.IGNORECASE | re.DOTALL)
_SERVER = re.compile(r"(mysql|mariadb)(\+\w+)?://[^/]+/", re.IGNORECASE)
_SUMMARIES = {"SUCCEEDED": "success", "FAILED": "failed", "CANCELLED": "failed"}


class HandoverClient:
    """A client of the handover service. It is thread-safe, and any method can raise a LockdError such as NoAnswer."""

    def __init__(
        self,
        uri: str = ADDRESS,
        *,
        timeout: float | timedelta = TIMEOUT_S,
        token: str | None = None,
        token_file: str | os.PathLike[str] | None = None,
        cacert: str | os.PathLike[str] | None = None,
        cert: str | os.PathLike[str] | None = None,
        key: str | os.PathLike[str] | None = None,
        insecure: bool = False,
    ) -> None:
        """Create a client for the handover service at `uri`, or raise InvalidArgument if a setting is invalid.

        `timeout` limits each call in seconds, including retries. The other arguments are the credentials and the
        trusted CA, as in LockdClient.
        """
        access = ClientArguments(
            token=token, token_file=token_file, cacert=cacert, cert=cert, key=key, insecure=insecure
        )
        self._service = Service(uri, timeout, access)
        self._access = access
        self.uri = self._service.uri

    def submit_handover(self, spec: Mapping[str, Any]) -> str:
        """Submit a database for handover, and return the handover ID, which Ensembl calls its token.

        `spec` must have `src_uri`, `contact` (an email address) and `comment`, and may have `tgt_uri` and `token`. If
        you choose the `token`, repeating the call, as after NoAnswer, submits nothing twice. With
        `"drop_unreadable": True`, the target may lack views, routines, triggers and events that the source's user may
        not read.

        Raises InvalidArgument, with the reason, if the service rejects the request.
        """
        _check(spec)
        spec = with_absolute_paths(spec)
        body = {"token": str(uuid.uuid4()), **spec}
        _log.info("Submitting %s for handover", _without_password(spec["src_uri"]))
        try:
            return str(self._service.post(_HANDOVERS, body=body))
        except NoAnswer as error:
            hint = f"It may have been submitted anyway: see retrieve_handover({body['token']!r})."
            raise NoAnswer(f"{error.last_error}. {hint}", status=error.status) from None

    def dry_run_handover(self, spec: Mapping[str, Any], *, timeout: float | timedelta = DRY_RUN_S) -> dict[str, Any]:
        """Runs all checks of a handover, datachecks included, without changing or recording anything.

        Returns `src_uri`, `tgt_uri` and the lists `creates`, `replaces`, `drops`, `problems` and `notes`. The handover
        would fail unless `problems` is empty. `timeout` is how many seconds the checks may take.

        Raises InvalidArgument for a request that submit_handover() would refuse.
        """
        from lockd_client.proto.handover_pb2 import SubmitRequest  # Most methods do not need protobuf.

        _check(spec)
        # A submission ignores unknown fields, but this route refuses them.
        known = {name for field in SubmitRequest.DESCRIPTOR.fields for name in (field.name, field.json_name)}
        body = {name: value for name, value in with_absolute_paths(spec).items() if name in known and value}
        service = Service(self.uri, timeout, self._access, attempts=1)
        found: dict[str, Any] = service.post("v1", "dry-runs", body=body)
        return {"src_uri": found.pop("srcUri"), "tgt_uri": found.pop("tgtUri"), **found}

    def retry_handover(self, handover_token: str, *, recheck: bool = False) -> str:
        """Resumes a failed or cancelled handover at the step that did not finish, and returns its token.

        With `recheck`, the datachecks run again even if they have passed. Raises NotFound, or Conflict if the handover
        is running or has succeeded.
        """
        body = {"recheck": recheck, "request_id": str(uuid.uuid4())}
        self._service.post("v1", _HANDOVERS, str(handover_token), "retry", body=body)
        return str(handover_token)

    def cancel_handover(self, handover_token: str) -> str:
        """Asks the service to stop a handover and roll it back, and returns its token. The record is kept.

        Raises NotFound, or Conflict if the handover has already succeeded or failed.
        """
        self._service.post("v1", _HANDOVERS, str(handover_token), "cancel", body={})
        return str(handover_token)

    def list_handovers(self, release: int | None = None) -> list[dict[str, Any]]:
        """Return the handovers of a release, newest first.

        The default is the service's release if it has one, or all. A RuntimeWarning says if handovers are left out, as
        they are beyond 10,000.
        """
        found: list[dict[str, Any]] = self._service.get(_HANDOVERS, release=None if release is None else str(release))
        return found

    def retrieve_handover(self, handover_token: str) -> list[dict[str, Any]]:
        """Return a list that holds the handover's latest report, or its error report if there is one.

        Raises NotFound for an unknown handover.
        """
        found: list[dict[str, Any]] = self._service.get(_HANDOVERS, str(handover_token))
        return found

    def delete_handover(self, handover_token: str) -> str:
        """Delete a handover, stopping it first if it is running. Raises NotFound for an unknown handover."""
        self._service.delete(_HANDOVERS, str(handover_token))
        return str(handover_token)

    def print_handover_detail(self, handover: Mapping[str, Any]) -> None:
        """Log one item of the result of `list_handovers()` or `retrieve_handover()`."""
        message = handover.get("current_message", handover.get("message", ""))
        _log.info(
            "Handover %s (%s) submitted by (%s) - %s on %s",
            *(handover.get(name, "") for name in ("handover_token", "src_uri", "contact")),
            message,
            str(handover.get("report_time", ""))[:16].replace("T", " "),
        )

    def handover_summary_email(self, handovers: Iterable[Mapping[str, Any]], email: str) -> dict[str, str]:
        """Log and return the state of the latest handover of each database that the contact `email` submitted.

        `handovers` is the result of `list_handovers()`. Each database name maps to `success`, `failed` or `in
        progress`.
        """
        summary: dict[str, str] = {}
        for handover in handovers:
            name = _name(str(handover["src_uri"]))
            if handover["contact"] != email or name in summary:
                continue
            summary[name] = _SUMMARIES.get(handover["state"], "in progress")
            _log.info("Handover %s - %s : %s", handover["handover_token"], name, summary[name])
        return summary


def _check(spec: Mapping[str, Any]) -> None:
    """Validates a handover request locally. The messages never quote a URI, which may hold a password."""
    for field in ("src_uri", "tgt_uri", "contact", "comment", "token"):
        if not isinstance(spec.get(field), str | None):
            raise InvalidArgument(f"{field} must be a string, not {type(spec[field]).__name__}")
    for field in ("src_uri", "contact", "comment"):
        if not (spec.get(field) or "").strip():
            raise InvalidArgument(f"{field} is missing")
    for field in ("src_uri", "tgt_uri"):
        uri = (spec.get(field) or "").strip()
        if uri and not _DATABASE.fullmatch(uri) and not (field == "tgt_uri" and _SERVER.fullmatch(uri)):
            form = "mysql://USER:PASSWORD@HOST:PORT/DATABASE or sqlite:////PATH/OF/FILE"
            raise InvalidArgument(f"{field} names no database; it must have the form {form}")
    if not _MAIL.fullmatch(spec["contact"].strip()):
        raise InvalidArgument(f"contact is {spec['contact']!r}; it must be an email address")


def _without_password(uri: str) -> str:
    scheme, _, rest = re.sub(r"(/[^/@?]*)\?\w+=.*", r"\1", uri).partition("://")  # the query may hold a password too
    credentials, at, place = rest.rpartition("@")
    return f"{scheme}://{credentials.partition(':')[0]}{at}{place.partition('?')[0]}"


def _name(uri: str) -> str:
    """Returns the name of the database in a URI. For SQLite, that is the file name without its extension."""
    name = urlsplit(uri).path.rpartition("/")[2]
    return os.path.splitext(name)[0] if uri.lower().startswith("sqlite") else name
