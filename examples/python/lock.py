"""Works under a lock with stock gRPC. Usage: python lock.py IP:PORT,IP:PORT,IP:PORT NAME STEPS."""

import os
import sys
import threading
import time
from pathlib import Path
from typing import Any

import grpc

from lockd_client.proto import lockd_pb2 as pb  # These two modules are plain protoc output.
from lockd_client.proto import lockd_pb2_grpc

TTL_MS, WAIT_MS = 15_000, 60_000
TRANSIENT = {"UNAVAILABLE", "UNKNOWN", "CANCELLED", "DEADLINE_EXCEEDED", "ABORTED"}
OPTIONS = [
    ("grpc.service_config", (Path(__file__).resolve().parents[1] / "service_config.json").read_text()),
    ("grpc.keepalive_time_ms", 2000),
    ("grpc.keepalive_timeout_ms", 1000),
    ("grpc.http2.ping_timeout_ms", 1000),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.max_reconnect_backoff_ms", 1000),
]


def call(method: Any, request: Any) -> Any:
    """Makes a call that does not wait for a lock, and repeats it for up to 30 seconds while nodes fail."""
    give_up_at = time.monotonic() + 30
    while True:
        try:
            return method(request, timeout=2)
        except grpc.RpcError as error:
            if error.code().name not in TRANSIENT or time.monotonic() > give_up_at:
                raise
        time.sleep(0.1)


def new_request_id(locks: Any, name: str) -> pb.RequestId:
    """Returns a request ID that expires in four minutes on the cluster clock."""
    clock_ms = call(locks.IsLocked, pb.IsLockedRequest(name=name)).clock_ms
    return pb.RequestId(id=os.urandom(16), not_after_ms=clock_ms + 240_000)


def acquire(locks: Any, name: str) -> Any:
    """Waits for the lock, and returns the response. If gRPC's retries fail, it cancels the request and starts over."""
    while True:
        request_id = new_request_id(locks, name)
        request = pb.LockRequest(name=name, ttl_ms=TTL_MS, wait_ms=WAIT_MS, in_use=True, request=request_id)
        try:
            return locks.Lock(request, timeout=WAIT_MS / 1000 + 10)
        except grpc.RpcError as error:
            call(locks.Cancel, pb.CancelRequest(request=request_id))
            if error.code().name not in TRANSIENT:
                raise


class Lease:
    """Renews a lock in the background, and knows until when it is certain to be held."""

    def __init__(self, locks: Any, token: int) -> None:
        self.locks, self.token = locks, token
        self.ends_at = self.renew()  # The grant may have been on its way for any part of the TTL.
        threading.Thread(target=self.keep, daemon=True).start()

    def is_held(self) -> bool:
        return time.monotonic() < self.ends_at

    def renew(self) -> float:
        """Returns when the renewed lease ends, counting from before the call. That is now if the lock is lost."""
        sent = time.monotonic()
        response = call(self.locks.Renew, pb.RenewRequest(token=self.token, ttl_ms=TTL_MS))
        left_ms: int = response.lease_remaining_ms if response.outcome == pb.RENEWED else 0
        return sent + 0.98 * left_ms / 1000 - 0.05

    def keep(self) -> None:
        while self.is_held():
            time.sleep(TTL_MS / 3000)
            ends_at = self.renew()  # If this raises, the lease runs out.
            if self.is_held():  # A lock that has been lost stays lost.
                self.ends_at = ends_at


def main(addresses: str, name: str, steps: str) -> None:
    locks = lockd_pb2_grpc.LockServiceStub(grpc.insecure_channel(f"ipv4:{addresses}", OPTIONS))
    response = acquire(locks, name)
    if not response.acquired:
        sys.exit(f"{name} was not acquired: {pb.Outcome.Name(response.outcome)}")
    token = response.token
    lease = Lease(locks, token)
    try:
        for step in range(1, int(steps) + 1):
            if not lease.is_held():
                break
            print(f"token {token}: step {step}", flush=True)  # Do your work here, and pass the token on for fencing.
            time.sleep(0.1)
    finally:
        is_lost = not lease.is_held()
        unlocked = call(locks.Unlock, pb.UnlockRequest(token=token, lost=is_lost, request=new_request_id(locks, name)))
    if is_lost or not unlocked.released:  # The lock may have been broken since the last renewal.
        sys.exit(f"{name} was lost")


if __name__ == "__main__":
    main(*sys.argv[1:])
