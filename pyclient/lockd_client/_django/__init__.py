"""Makes the blocking client's locks follow the transactions of Django.

That applies to every client, also in a project that never imports `lockd_client.django`. So this package lies below the
lock objects, which call it, and it never imports Django.
"""
