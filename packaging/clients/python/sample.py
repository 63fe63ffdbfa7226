"""Holds a lock for two seconds. Run it twice at the same time, and the second run waits for the first."""

import os
import time

from lockd_http import Client

endpoints = os.getenv("LOCKD_HTTP_ENDPOINTS", "127.0.0.1:2081")
client = Client(endpoints, cacert=os.getenv("LOCKD_CACERT"), token=os.getenv("LOCKD_TOKEN"))

with client.lock("sample", ttl=10, wait=60) as hold:
    print(f"held, token {hold.token}")
    for _ in range(4):
        time.sleep(0.5)  # This stands for a piece of the work.
        hold.check()
print("released")
