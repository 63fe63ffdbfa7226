"""Collects a node's metrics and health checks, and exports them to Prometheus and to probes.

Counting must cost almost nothing. Counters are therefore plain numbers, and values that the node tracks anyway are read
only when the metrics are scraped.
"""
