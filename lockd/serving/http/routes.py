"""Defines a route, which maps an HTTP method and a path to a gRPC method. server/api.py lists those of a node."""

from typing import Any, NamedTuple


class Route(NamedTuple):
    """Exposes one gRPC method over HTTP, and holds the facts about it that the OpenAPI document needs."""

    verb: str
    path: str
    service: str
    call: str
    field: str = ""
    """The request field whose value follows `path` after a slash. `process/id` names two such fields."""
    suffix: str = ""
    """The part of the path that follows the field, such as `/retry`."""
    errors: tuple[int, ...] = ()
    """The error statuses of this route, in addition to those that any request can get."""
    example: dict[str, Any] | None = None
    """An example body for a POST. Swagger UI starts from it, because most requests need only a few fields."""
    is_large: bool = False
    """True if a response can have so many elements that converting it to JSON at once would delay other calls."""

    @property
    def template(self) -> str:
        """The path in OpenAPI's notation, such as `/v1/locks/{name}`."""
        placeholders = "/".join(f"{{{field}}}" for field in self.fields)
        return f"{self.path}/{placeholders}{self.suffix}" if placeholders else self.path

    @property
    def fields(self) -> tuple[str, ...]:
        """The names of the request fields that are taken from the path."""
        return tuple(self.field.split("/")) if self.field else ()


DIAGNOSIS = Route("GET", "/v1/diagnosis", "ClusterService", "Diagnose")
"""The route of a node's diagnosis, which the workflow services also offer."""
