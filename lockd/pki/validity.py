"""Reads the period in which a certificate is valid."""

import math
from functools import lru_cache

from cryptography import x509


@lru_cache(maxsize=1024)
def validity(pem: bytes) -> tuple[float, float]:
    """Returns the Unix times between which all certificates in a PEM file are valid.

    OpenSSL has already accepted the file. If it cannot be parsed here, it is treated as never expiring.
    """
    try:
        chain = x509.load_pem_x509_certificates(pem)
    except ValueError, x509.InvalidVersion:
        return 0.0, math.inf
    begins = max(each.not_valid_before_utc for each in chain)
    ends = min(each.not_valid_after_utc for each in chain)
    return begins.timestamp(), ends.timestamp()


def last_expiry(pem: bytes) -> float:
    """Returns the Unix time at which the last certificate in a valid PEM file expires."""
    return max(each.not_valid_after_utc for each in x509.load_pem_x509_certificates(pem)).timestamp()
