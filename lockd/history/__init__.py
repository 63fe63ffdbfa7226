"""Records past holds and waits beside the replicated state, and queries, prunes and backfills them."""
