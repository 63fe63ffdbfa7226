"""Describes the compatibility APIs for the OpenAPI document."""

from lockd.gateway.openapi.schemas import OLDER, Part, answer, content, errors, older_operation, parameter, schema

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

SCHEMAS: Part = {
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


def paths() -> Part:
    return {**_go(), **_ensembl(), **_terraform()}


def _error(description: str) -> Part:
    return answer(description, schema("Error"))


# ---- the Go lockd


def _go() -> Part:
    name = parameter("name", "path", _NAME, "The lock's name. `/` need not be escaped.")
    success = answer("Success.", schema("Nothing"))
    locked, free = answer("The lock is held.", schema("Nothing")), _error("The lock is free.")
    already_held, not_released = _error("The lock is already held."), _error("Nothing was released.")
    paths = {
        "/lock/{name}": {
            "get": older_operation(GO, "Check whether a lock is held", {"200": locked, "404": free}, name),
            "post": older_operation(GO, "Acquire a lock", {"200": success, "409": already_held}, name),
            "delete": older_operation(
                GO,
                "Release a lock",
                {
                    "200": success,
                    "404": free,
                    "409": answer("The lock was acquired through another API.", schema("KeptLock")),
                },
                name,
            ),
        }
    }
    by_query = parameter("name", "query", _NAME, is_required=True)
    for base in ("/api", ""):
        paths[f"{base}/lock"] = {
            "get": older_operation(GO, "Check whether a lock is held", {"200": locked, "404": free}, by_query),
            "post": older_operation(GO, "Acquire a lock", {"200": success, "409": already_held}, asks=schema("Name")),
        }
        paths[f"{base}/unlock"] = {
            "post": older_operation(GO, "Release a lock", {"200": success, "409": not_released}, asks=schema("Name"))
        }
    return paths


# ---- Ensembl's resource locks


def _ensembl() -> Part:
    lock, conflict = schema("ResourceLock"), _error("Another client holds a conflicting lock.")
    filters = [parameter(name, "query", _TEXT) for name in ("client_name", "resource_uri", "lock_type")]
    paths: Part = {
        "/": {
            "get": {
                "tags": [ENSEMBL],
                "summary": "Get the service's title",
                "description": "A request that accepts HTML is redirected to the console.",
                "responses": {
                    "200": _object({"title": _TEXT}),
                    "307": {"description": "A redirect to the console."},
                    **errors((403, 421), OLDER),
                },
            }
        },
        "/ping": {"get": older_operation(ENSEMBL, "Check that this node is up", {"200": _object({"status": _TEXT})})},
        "/locks": {
            "get": older_operation(ENSEMBL, "List the locks that match all filters", {"200": _list(lock)}, *filters),
            "post": older_operation(
                ENSEMBL,
                "Lock a resource",
                {"200": answer("The lock was acquired.", lock), "424": conflict},
                asks=schema("ResourceLockRequest"),
            ),
        },
        "/locks/{id}": _by_id("lock", lock, {}),
    }
    in_use = {"400": _error("The entry has active locks.")}
    for path, field, kind in (
        ("/clients", "client_name", schema("ResourceClient")),
        ("/resources", "resource_uri", schema("Resource")),
    ):
        name = parameter(field, "query", {**_NAME, "maxLength": 64 if path == "/clients" else 512}, is_required=True)
        what = path[1:-1]
        created = answer("The entry with this name.", kind)
        paths[path] = {
            "get": older_operation(ENSEMBL, f"List all {path[1:]}", {"200": _list(kind)}),
            "post": older_operation(ENSEMBL, f"Get or create a {what} by name", {"200": created}, name),
        }
        paths[f"{path}/{{id}}"] = _by_id(what, kind, in_use)
    return paths


def _by_id(what: str, kind: Part, delete_errors: Part) -> Part:
    id, none = parameter("id", "path", _ID), {"404": _error(f"There is no such {what}.")}
    verb = "Release a lock by ID" if what == "lock" else f"Delete a {what}"
    return {
        "get": older_operation(ENSEMBL, f"Get a {what}", {"200": answer("Success.", kind), **none}, id),
        "delete": older_operation(
            ENSEMBL, verb, {"200": answer("Success.", schema("Deleted")), **none, **delete_errors}, id
        ),
    }


def _list(kind: Part) -> Part:
    return answer("Success.", {"type": "array", "items": kind})


def _object(fields: Part) -> Part:
    return answer("Success.", {"type": "object", "required": list(fields), "properties": fields})


# ---- Terraform


def _terraform() -> Part:
    name = parameter("name", "path", _NAME, "The lock's name. `/` need not be escaped.")
    success, info = answer("Success.", schema("Nothing")), schema("LockInfo")
    held = {"description": "Someone else holds the lock.", "content": content({"anyOf": [info, schema("Error")]})}
    return {
        "/terraform/{name}": {
            "post": older_operation(TERRAFORM, "Lock a state", {"200": success, "423": held}, name, asks=info),
            "delete": older_operation(TERRAFORM, "Unlock a state", {"200": success, "409": held}, name, asks=info),
        }
    }
