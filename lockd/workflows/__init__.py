"""Ensembl's handover and event services, which run long jobs under lockd's locks.

They take their locks through the public client. Only serving/ builds on the node's own code, for its listeners,
authentication and metrics. The import contracts in pyproject.toml list those modules.

handover/, event/    the two workflows
steps                the interface between a workflow and the job engine; start reading here
jobs/                the job engine: the job database, and the workers that run the steps
reports/             delivers job reports to the log, RabbitMQ and email
serving/             the gRPC and HTTP APIs, the web pages, and the service's entry point
databases/           checks, copies and swaps the databases that are handed over
"""
