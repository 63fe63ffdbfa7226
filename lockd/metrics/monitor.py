"""One node's metrics in Prometheus' formats."""

from prometheus_client import GCCollector, ProcessCollector
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import CollectorRegistry

from lockd.metrics.prometheus import Families, Sources


class Monitor:
    """health: of the same node."""

    def __init__(self, sources: Sources) -> None:
        self._sources, self.health = sources, sources.health

    def text(self, accepted: str, credential: str) -> tuple[bytes, str]:
        """The metrics as this caller may see them, and their media type. accepted: the media types that the caller
        takes. Raises Refused.
        """
        self._sources.authority.check_known(credential)
        registry = CollectorRegistry(auto_describe=False)
        registry.register(Families(self._sources, credential))
        ProcessCollector(registry=registry)
        GCCollector(registry=registry)
        encode, media_type = choose_encoder(accepted)
        return encode(registry), media_type
