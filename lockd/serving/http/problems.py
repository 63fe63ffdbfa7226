"""Renders errors as RFC 9457 problem+json responses, with the same reasons as gRPC errors."""

import json

from starlette.responses import Response

from lockd.serving.errors import STATUSES, Reason, Refused

STATUS = {reason: status for reason, (_, status) in STATUSES.items()}
"""Maps each refusal reason to its HTTP status."""

MEDIA_TYPE = "application/problem+json"

DETAIL_CHARACTERS_MAX = 2048


class Problem(Exception):
    """An error in the HTTP request itself, which has no gRPC reason. `title` summarises it in a few words."""

    def __init__(self, status: int, title: str, detail: str = "", headers: dict[str, str] | None = None) -> None:
        super().__init__(detail or title)
        self.status, self.title, self.detail, self.headers = status, title, detail, headers


def to_response(error: Refused | Problem) -> Response:
    """Returns the problem+json response for an error."""
    if isinstance(error, Problem):
        return _response(error.status, error.title, error.detail, headers=error.headers)
    status = STATUS[error.reason]
    headers = {401: {"www-authenticate": 'Bearer realm="lockd"'}, 429: {"retry-after": "1"}, 503: {"retry-after": "1"}}
    if error.reason is Reason.NODE_FULL:
        headers[status]["connection"] = "close"
    return _response(status, error.reason.value, str(error), error.reason.name, headers.get(status))


def _response(
    status: int, title: str, detail: str, reason: str = "", headers: dict[str, str] | None = None
) -> Response:
    """Builds a problem+json response. Without a reason its type is about:blank, as RFC 9457 specifies."""
    problem = {
        "type": f"urn:lockd:reason:{reason}" if reason else "about:blank",
        "title": title,
        "status": status,
        "detail": detail[:DETAIL_CHARACTERS_MAX],
        "reason": reason,
    }
    body = json.dumps({key: value for key, value in problem.items() if value}, ensure_ascii=True)
    return Response(body, status, headers, MEDIA_TYPE)
