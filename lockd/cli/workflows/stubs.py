"""Declares the calls of the workflow services, so that mypy checks their arguments and their replies.

Each stub imports its messages when it is created, because protobuf would slow down the start of every command.
"""

from lockd.cli.workflows.client import Connection


class HandoverStub:
    """Calls the handover service. Each method takes the fields of its request as keyword arguments."""

    def __init__(self, connection: Connection) -> None:
        from lockd_client.proto import handover_pb2 as pb

        self.submit = connection.unary("Submit", pb.SubmitRequest, pb.SubmitResponse)
        self.dry_run = connection.unary("DryRun", pb.SubmitRequest, pb.DryRunResponse)
        self.get = connection.unary("Get", pb.GetRequest, pb.GetResponse)
        self.list = connection.unary("List", pb.ListRequest, pb.ListResponse)
        self.list_event_jobs = connection.unary("ListEventJobs", pb.ListEventJobsRequest, pb.ListEventJobsResponse)
        self.count_overlaps = connection.unary("CountOverlaps", pb.CountOverlapsRequest, pb.CountOverlapsResponse)
        self.retry = connection.unary("Retry", pb.RetryRequest, pb.RetryResponse)
        self.cancel = connection.unary("Cancel", pb.CancelRequest, pb.CancelResponse)
        self.delete = connection.unary("Delete", pb.DeleteRequest, pb.DeleteResponse)
        self.watch = connection.stream("Watch", pb.WatchRequest, pb.WatchResponse)


class EventStub:
    """Calls the event service. Each method takes the fields of its request as keyword arguments."""

    def __init__(self, connection: Connection) -> None:
        from lockd_client.proto import event_pb2 as pb

        self.submit = connection.unary("Submit", pb.SubmitRequest, pb.SubmitResponse)
        self.get = connection.unary("Get", pb.GetRequest, pb.GetResponse)
        self.list = connection.unary("List", pb.ListRequest, pb.ListResponse)
        self.retry = connection.unary("Retry", pb.RetryRequest, pb.RetryResponse)
        self.cancel = connection.unary("Cancel", pb.CancelRequest, pb.CancelResponse)
        self.delete = connection.unary("Delete", pb.DeleteRequest, pb.DeleteResponse)
        self.watch = connection.stream("Watch", pb.WatchRequest, pb.WatchResponse)
