"""An operator who sets quotas, changes them and takes them away, while clients take locks and nodes fail."""

import asyncio

from lockd_client.proto import lockd_pb2 as pb
from tests.suites.simulation.client import NAMES, Answer, SimClient
from tests.suites.simulation.network import Network
from tests.suites.simulation.referee import Referee
from tests.suites.simulation.world import World


class QuotaOperator(SimClient):
    def __init__(self, world: World, network: Network, referee: Referee) -> None:
        super().__init__(world, network, referee, "quota operator")

    def _start(self) -> None:
        self.threads = 1
        self.process.start(self._live("quota operator"))

    async def _live(self, thread: str) -> None:
        while not self.stopping:
            await asyncio.sleep(self._rng.uniform(0.1, 3.0))
            prefix = self._rng.choice(NAMES)
            if self._rng.random() < 0.3:
                await self._change("RemoveQuota", pb.RemoveQuotaRequest(prefix=prefix, request=self._request()))
            else:
                holds, waiters = self._rng.choice(((1, None), (2, 1), (None, 2), (0, 0), (3, 5)))
                ask = pb.SetQuotaRequest(prefix=prefix, holds=holds, waiters=waiters, request=self._request())
                await self._change("SetQuota", ask)
        self.is_done = True

    async def _change(self, method: str, ask: pb.SetQuotaRequest | pb.RemoveQuotaRequest) -> None:
        self._tell(ask.request)
        if isinstance(await self._ask(method, ask), Answer):
            self._referee.counts["quotas changed"] += 1
        self._is_answered(ask.request)
