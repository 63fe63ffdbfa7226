"""Serves the OpenAPI document at /openapi.json, and Swagger UI at /apidocs."""

import gzip
import json
from functools import lru_cache
from pathlib import Path

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import BaseRoute, Route

from lockd.serving.http.openapi.document import Api, document

POLICY = "; ".join(
    (
        "default-src 'none'",
        "script-src 'self'",
        "style-src 'self'",
        "img-src 'self' data:",
        "connect-src 'self'",
        "base-uri 'none'",
        "form-action 'none'",
        "frame-ancestors 'none'",
    )
)
"""The Content-Security-Policy of Swagger UI. It allows only this node's files and the icons embedded as data URLs."""

_FOLDER = Path(__file__).with_name("apidocs")
_FILES = {
    "page.css": "text/css",
    "page.js": "text/javascript",
    "swagger-ui-bundle.js": "text/javascript",
    "swagger-ui.css": "text/css",
}
_MAX_AGE_S = 3600


def routes(api: Api) -> list[BaseRoute]:
    @lru_cache
    def encoded_document() -> bytes:
        return json.dumps(document(api), ensure_ascii=False).encode()

    async def openapi(_request: Request) -> Response:
        return Response(encoded_document(), media_type="application/json")

    return [
        Route("/openapi.json", openapi),
        Route("/apidocs", _page),
        *(Route(f"/apidocs/{name}", _file, name=name) for name in _FILES),
    ]


async def _page(_request: Request) -> Response:
    headers = {"content-security-policy": POLICY}
    return Response((_FOLDER / "page.html").read_bytes(), headers=headers, media_type="text/html")


async def _file(request: Request) -> Response:
    """Serves a file of Swagger UI. A gzipped file is sent as it is if the client accepts gzip, and decompressed
    otherwise.
    """
    name = request.url.path.rpartition("/")[2]
    headers = {"cache-control": f"max-age={_MAX_AGE_S}"}
    path = _FOLDER / f"{name}.gz"
    if not path.exists():
        content = (_FOLDER / name).read_bytes()
    else:
        content = path.read_bytes()
        headers["vary"] = "Accept-Encoding"
        if "gzip" in request.headers.get("accept-encoding", ""):
            headers["content-encoding"] = "gzip"
        else:
            content = gzip.decompress(content)
    return Response(content, headers=headers, media_type=_FILES[name])
