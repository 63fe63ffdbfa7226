"""Describes the compatibility APIs for the OpenAPI document."""

from functools import partial

from lockd.serving.http.openapi.schemas import (
    COMPAT_PREFIX,
    TEXT,
    JsonObject,
    array_of,
    compat_operation,
    content,
    errors,
    json_response,
    object_of,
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

_ID = {"type": "integer", "minimum": 0}
_PLAIN = {"type": "string", "pattern": r"^[^\u0000-\u001F\u007F-\u009F]*$"}
"""The schema of a string without control characters."""

_NAME = {**_PLAIN, "minLength": 1, "maxLength": 512}
_NAME_IN_PATH = parameter("name", "path", _NAME, "The lock's name. `/` need not be escaped.")

_LOCK_INFO = object_of(
    {"ID": {"type": "string", "minLength": 1}},
    Operation=_PLAIN,
    Who=_PLAIN,
    Info=TEXT,
    Version=TEXT,
    Created=TEXT,
    Path=TEXT,
)

SCHEMAS: JsonObject = {
    "Nothing": {"type": "object", "maxProperties": 0},
    "Name": object_of({"name": _NAME}),
    "KeptLock": object_of({"error": TEXT, "holders": array_of(schema("Holder"))}),
    "ResourceClient": object_of({"client_id": _ID, "name": TEXT}),
    "Resource": object_of({"resource_id": _ID, "uri": TEXT}),
    "LockType": {"type": "string", "enum": ["read", "write"]},
    "ResourceLockRequest": object_of(
        {"client_name": {**_NAME, "maxLength": 64}, "resource_uri": _NAME, "lock_type": schema("LockType")}
    ),
    "ResourceLock": object_of(
        {
            "resource_lock_id": _ID,
            "lock_type": schema("LockType"),
            "created": {"type": "string", "examples": ["Tue, 17 Apr 2018 13:39:57 GMT"]},
            "client": schema("ResourceClient"),
            "resource": schema("Resource"),
        }
    ),
    "Deleted": object_of({"id": _ID}),
    "LockInfo": {"description": "Terraform's description of a lock.", **_LOCK_INFO},
}


def paths() -> JsonObject:
    return {**_go(), **_ensembl(), **_terraform()}


def _success(kind: JsonObject) -> JsonObject:
    return json_response("Success.", kind)


def _error(description: str) -> JsonObject:
    return json_response(description, schema("Error"))


# ---- the Go lockd


def _go() -> JsonObject:
    success, free = _success(schema("Nothing")), _error("The lock is free.")
    is_held = {"200": json_response("The lock is held.", schema("Nothing")), "404": free}
    check = partial(compat_operation, GO, "Check whether a lock is held", is_held)
    acquire = partial(
        compat_operation, GO, "Acquire a lock", {"200": success, "409": _error("The lock is already held.")}
    )
    release = partial(compat_operation, GO, "Release a lock")
    kept = json_response("The lock was acquired through another API.", schema("KeptLock"))
    paths = {
        "/lock/{name}": {
            "get": check(_NAME_IN_PATH),
            "post": acquire(_NAME_IN_PATH),
            "delete": release({"200": success, "404": free, "409": kept}, _NAME_IN_PATH),
        }
    }
    by_query, body = parameter("name", "query", _NAME, is_required=True), schema("Name")
    released = {"200": success, "409": _error("Nothing was released.")}
    for base in ("/api", ""):
        paths[f"{base}/lock"] = {"get": check(by_query), "post": acquire(request_body=body)}
        paths[f"{base}/unlock"] = {"post": release(released, request_body=body)}
    return paths


# ---- Ensembl's resource locks


def _ensembl() -> JsonObject:
    lock, conflict = schema("ResourceLock"), _error("Another client holds a conflicting lock.")
    is_up, locks = _success(object_of({"status": TEXT})), _success(array_of(lock))
    filters = [parameter(name, "query", TEXT) for name in ("client_name", "resource_uri", "lock_type")]
    paths: JsonObject = {
        "/": {
            "get": {
                "tags": [ENSEMBL],
                "summary": "Get the service's title",
                "description": "A request that accepts HTML is redirected to the console.",
                "responses": {
                    "200": _success(object_of({"title": TEXT})),
                    "307": {"description": "A redirect to the console."},
                    **errors((403, 421), COMPAT_PREFIX),
                },
            }
        },
        "/ping": {"get": compat_operation(ENSEMBL, "Check that this node is up", {"200": is_up})},
        "/locks": {
            "get": compat_operation(ENSEMBL, "List the locks that match all filters", {"200": locks}, *filters),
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
            "get": compat_operation(ENSEMBL, f"List all {path[1:]}", {"200": _success(array_of(kind))}),
            "post": compat_operation(ENSEMBL, f"Get or create a {what} by name", {"200": created}, name),
        }
        paths[f"{path}/{{id}}"] = _by_id(what, kind, in_use)
    return paths


def _by_id(what: str, kind: JsonObject, delete_errors: JsonObject) -> JsonObject:
    id, none = parameter("id", "path", _ID), {"404": _error(f"There is no such {what}.")}
    verb = "Release a lock by ID" if what == "lock" else f"Delete a {what}"
    deleted = {"200": _success(schema("Deleted")), **none, **delete_errors}
    return {
        "get": compat_operation(ENSEMBL, f"Get a {what}", {"200": _success(kind), **none}, id),
        "delete": compat_operation(ENSEMBL, verb, deleted, id),
    }


# ---- Terraform


def _terraform() -> JsonObject:
    success, info = _success(schema("Nothing")), schema("LockInfo")
    held = {"description": "Someone else holds the lock.", "content": content({"anyOf": [info, schema("Error")]})}
    operation = partial(compat_operation, TERRAFORM, request_body=info)
    lock = operation("Lock a state", {"200": success, "423": held}, _NAME_IN_PATH)
    unlock = operation("Unlock a state", {"200": success, "409": held}, _NAME_IN_PATH)
    return {"/terraform/{name}": {"post": lock, "delete": unlock}}
