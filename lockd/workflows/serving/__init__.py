"""Serves a workflow over gRPC and HTTP, with its web pages, authentication and health checks.

main                          the entry points of a service and of a worker; start reading here
server                        the gRPC and HTTP listeners
handovers, events             the gRPC methods of each service
rest_handovers, rest_events   their HTTP routes, including those of Ensembl's REST APIs
job_api, paging, rest         the code that both services share
callers                       authentication and authorization
"""
