"""Serves the web console at /ui/.

The server renders pages that contain no user data, so they require no access token. Each page's JavaScript module in
files/ then fetches its data from the HTTP API, like any other client.

Every URL in the pages, scripts and redirects is relative, so that the console works under a proxy's path prefix. All
pages are directly under /ui/: a link is `cluster` or `files/look.css`, and the API is at `../v1/`.
"""

from collections.abc import Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import NamedTuple

import jinja2
from starlette.middleware.gzip import GZipMiddleware
from starlette.requests import Request
from starlette.responses import HTMLResponse, RedirectResponse, Response
from starlette.routing import BaseRoute, Mount, Route
from starlette.staticfiles import StaticFiles
from starlette.types import Scope

HOME = "/ui/"

POLICY = "; ".join(
    (
        "default-src 'none'",
        "script-src 'self'",
        "style-src 'self'",
        "img-src 'self'",
        "connect-src 'self'",
        "base-uri 'none'",
        "form-action 'none'",
        "frame-ancestors 'none'",
        "require-trusted-types-for 'script'",
        "trusted-types 'none'",
    )
)
"""The console's Content-Security-Policy. It forbids other origins, inline code, and turning strings into markup."""

_HERE = Path(__file__).parent


class Page(NamedTuple):
    """Describes one page of the console. `module` is the base name of both its script and its template."""

    path: str
    title: str
    module: str
    is_in_menu: bool = True


class Console(NamedTuple):
    """Describes the console of one service, such as lockd itself or a workflow service."""

    name: str
    commands: tuple[str, ...]
    """The commands that show the same information. They are suggested to users without JavaScript."""
    pages: tuple[Page, ...]
    directory: Path
    """The directory with this console's own templates/ and files/. The shared frame.js imports its files/home.js."""


def routes(console: Console) -> list[BaseRoute]:
    folders = [console.directory, _HERE]
    pages = _render_pages(console, tuple(folder / "templates" for folder in folders))

    async def page(request: Request) -> Response:
        return HTMLResponse(pages[request.url.path], headers={"content-security-policy": POLICY})

    return [
        *(Route(path, page) for path in pages),
        Route(HOME.rstrip("/"), landing),
        Mount(f"{HOME}files", GZipMiddleware(_Files([folder / "files" for folder in folders]))),
    ]


async def landing(_request: Request) -> Response:
    """Redirects a browser from `/` or `/ui` to the console's first page."""
    return RedirectResponse(HOME.removeprefix("/"))


@cache  # Compiling the templates would otherwise take most of the time that lockd.testing needs to start a node.
def _render_pages(console: Console, folders: tuple[Path, ...]) -> Mapping[str, str]:
    """Renders every page once, and returns the HTML by URL path."""
    templates = jinja2.Environment(
        loader=jinja2.FileSystemLoader(folders),
        autoescape=True,
        undefined=jinja2.StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    menu = [page for page in console.pages if page.is_in_menu]
    return {
        f"{HOME}{page.path}": templates.get_template(f"{page.module}.html").render(
            title=page.title, module=page.module, at=page.path, menu=menu, console=console
        )
        for page in console.pages
    }


class _Files(StaticFiles):
    """Serves the console's static files.

    Browsers must revalidate cached copies, since the node may have been upgraded.
    """

    def __init__(self, folders: Sequence[Path]) -> None:
        super().__init__(directory=folders[0])
        self.all_directories = list(folders)

    async def get_response(self, path: str, scope: Scope) -> Response:
        response = await super().get_response(path, scope)
        response.headers["cache-control"] = "no-cache"
        return response
