"""Builds requests and reads responses for the APIs that imitate other services."""

from typing import Any

import httpx


async def said(http: httpx.AsyncClient, verb: str, path: str, **options: Any) -> tuple[int, Any]:
    """Sends a request with `path` exactly as given, and returns the status and the JSON body."""
    url = httpx.URL(str(http.base_url)).copy_with(raw_path=path.encode())
    answer = await http.request(verb, url, **options)
    return answer.status_code, answer.json()


def info(id: str, who: str = "ann@web1") -> dict[str, str]:
    """Returns lock info in the form that Terraform 1.11 sends."""
    return {
        "ID": id,
        "Operation": "OperationTypeApply",
        "Info": "",
        "Who": who,
        "Version": "1.11.4",
        "Created": "2026-12-18T02:59:04.000172499Z",
        "Path": "",
    }
