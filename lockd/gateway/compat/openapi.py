"""Describes the compatibility APIs for the OpenAPI document."""

from lockd.serving.http.openapi.schemas import (
    COMPAT_PREFIX,
    JsonObject,
    compat_operation,
    content,
    errors,
    json_response,
    parameter,
    schema,
)

GO, ENSEMBL, TERRAFORM = "The Go lockd", "Ensembl's resource locks", "Terraform and OpenTofu"

TAGS = [
    {"name": GO, "description": "Locks that are identified by name alone and never expire."},
    {"name": ENSEMBL, "description": "Read and write locks on resources. A lock's ID is its fencing token."},
    {
        "name": TERRAFORM,
        "description": "The `lock_address` and `unlock_address` of their `http` backend. They send the methods LOCK "
        "and UNLOCK, which OpenAPI cannot describe. POST and DELETE do the same.",
    },
]

_TEXT = {"type": "string"}
_ID = {"type": "integer", "minimum": 0}
_PLAIN = {"type": "string", "pattern": r"^[^\u0000-\u001F\u007F-\u009F]*$"}
"""The schema of a string without control characters."""

_NAME = {**_PLAIN, "minLength": 1, "maxLength": 512}

SCHEMAS: JsonObject = {
    "Nothing": {"type": "object", "maxProperties": 0},
    "Name": {"type": "object", "required": ["name"], "properties": {"name": _NAME}},
    "KeptLock": {
        "type": "object",
        "required": ["error", "holders"],
        "properties": {"error": _TEXT, "holders": {"type": "array", "items": schema("Holder")}},
    },
    "ResourceClient": {
        "type": "object",
        "required": ["client_id", "name"],
        "properties": {"client_id": _ID, "name": _TEXT},
    },
    "Resource": {
        "type": "object",
        "required": ["resource_id", "uri"],
        "properties": {"resource_id": _ID, "uri": _TEXT},
    },
    "LockType": {"type": "string", "enum": ["read", "write"]},
    "ResourceLockRequest": {
        "type": "object",
        "required": ["client_name", "resource_uri", "lock_type"],
        "properties": {
            "client_name": {**_NAME, "maxLength": 64},
            "resource_uri": _NAME,
            "lock_type": schema("LockType"),
        },
    },
    "ResourceLock": {
        "type": "object",
        "required": ["resource_lock_id", "lock_type", "created", "client", "resource"],
        "properties": {
            "resource_lock_id": _ID,
            "lock_type": schema("LockType"),
            "created": {"type": "string", "examples": ["Tue, 17 Apr 2018 13:39:57 GMT"]},
            "client": schema("ResourceClient"),
            "resource": schema("Resource"),
        },
    },
    "Deleted": {"type": "object", "required": ["id"], "properties": {"id": _ID}},
    "LockInfo": {
        "type": "object",
        "description": "Terraform's description of a lock.",
        "required": ["ID"],
        "properties": {
            "ID": {"type": "string", "minLength": 1},
            "Operation": _PLAIN,
            "Who": _PLAIN,
            "Info": _TEXT,
            "Version": _TEXT,
            "Created": _TEXT,
            "Path": _TEXT,
        },
    },
}


def paths() -> JsonObject:
    return {**_go(), **_ensembl(), **_terraform()}


def _error(description: str) -> JsonObject:
    return json_response(description, schema("Error"))


# ---- the Go lockd


def _go() -> JsonObject:
    name = parameter("name", "path", _NAME, "The lock's name. `/` need not be escaped.")
    success = json_response("Success.", schema("Nothing"))
    locked, free = json_response("The lock is held.", schema("Nothing")), _error("The lock is free.")
    already_held, not_released = _error("The lock is already held."), _error("Nothing was released.")
    paths = {
        "/lock/{name}": {
            "get": compat_operation(GO, "Check whether a lock is held", {"200": locked, "404": free}, name),
            "post": compat_operation(GO, "Acquire a lock", {"200": success, "409": already_held}, name),
            "delete": compat_operation(
                GO,
                "Release a lock",
                {
                    "200": success,
                    "404": free,
                    "409": json_response("The lock was acquired through another API.", schema("KeptLock")),
                },
                name,
            ),
        }
    }
    by_query = parameter("name", "query", _NAME, is_required=True)
    for base in ("/api", ""):
        paths[f"{base}/lock"] = {
            "get": compat_operation(GO, "Check whether a lock is held", {"200": locked, "404": free}, by_query),
            "post": compat_operation(
                GO, "Acquire a lock", {"200": success, "409": already_held}, request_body=schema("Name")
            ),
        }
        paths[f"{base}/unlock"] = {
            "post": compat_operation(
                GO, "Release a lock", {"200": success, "409": not_released}, request_body=schema("Name")
            )
        }
    return paths


# ---- Ensembl's resource locks


def _ensembl() -> JsonObject:
    lock, conflict = schema("ResourceLock"), _error("Another client holds a conflicting lock.")
    filters = [parameter(name, "query", _TEXT) for name in ("client_name", "resource_uri", "lock_type")]
    paths: JsonObject = {
        "/": {
            "get": {
                "tags": [ENSEMBL],
                "summary": "Get the service's title",
                "description": "A request that accepts HTML is redirected to the console.",
                "responses": {
                    "200": _object({"title": _TEXT}),
                    "307": {"description": "A redirect to the console."},
                    **errors((403, 421), COMPAT_PREFIX),
                },
            }
        },
        "/ping": {"get": compat_operation(ENSEMBL, "Check that this node is up", {"200": _object({"status": _TEXT})})},
        "/locks": {
            "get": compat_operation(ENSEMBL, "List the locks that match all filters", {"200": _list(lock)}, *filters),
            "post": compat_operation(
                ENSEMBL,
                "Lock a resource",
                {"200": json_response("The lock was acquired.", lock), "424": conflict},
                request_body=schema("ResourceLockRequest"),
            ),
        },
        "/locks/{id}": _by_id("lock", lock, {"424": _error("It is a tree lock, or another identity holds it.")}),
    }
    in_use = {"400": _error("The entry has active locks.")}
    for path, field, kind in (
        ("/clients", "client_name", schema("ResourceClient")),
        ("/resources", "resource_uri", schema("Resource")),
    ):
        name = parameter(field, "query", {**_NAME, "maxLength": 64 if path == "/clients" else 512}, is_required=True)
        what = path[1:-1]
        created = json_response("The entry with this name.", kind)
        paths[path] = {
            "get": compat_operation(ENSEMBL, f"List all {path[1:]}", {"200": _list(kind)}),
            "post": compat_operation(ENSEMBL, f"Get or create a {what} by name", {"200": created}, name),
        }
        paths[f"{path}/{{id}}"] = _by_id(what, kind, in_use)
    return paths


def _by_id(what: str, kind: JsonObject, delete_errors: JsonObject) -> JsonObject:
    id, none = parameter("id", "path", _ID), {"404": _error(f"There is no such {what}.")}
    verb = "Release a lock by ID" if what == "lock" else f"Delete a {what}"
    return {
        "get": compat_operation(ENSEMBL, f"Get a {what}", {"200": json_response("Success.", kind), **none}, id),
        "delete": compat_operation(
            ENSEMBL, verb, {"200": json_response("Success.", schema("Deleted")), **none, **delete_errors}, id
        ),
    }


def _list(kind: JsonObject) -> JsonObject:
    return json_response("Success.", {"type": "array", "items": kind})


def _object(fields: JsonObject) -> JsonObject:
    return json_response("Success.", {"type": "object", "required": list(fields), "properties": fields})


# ---- Terraform


def _terraform() -> JsonObject:
    name = parameter("name", "path", _NAME, "The lock's name. `/` need not be escaped.")
    success, info = json_response("Success.", schema("Nothing")), schema("LockInfo")
    held = {"description": "Someone else holds the lock.", "content": content({"anyOf": [info, schema("Error")]})}
    return {
        "/terraform/{name}": {
            "post": compat_operation(TERRAFORM, "Lock a state", {"200": success, "423": held}, name, request_body=info),
            "delete": compat_operation(
                TERRAFORM, "Unlock a state", {"200": success, "409": held}, name, request_body=info
            ),
        }
    }
