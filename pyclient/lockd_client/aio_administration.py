"""What the client for asyncio has for operators: tokens, members, quotas."""

from collections.abc import Iterable

from lockd_client import members, quotas, tokens
from lockd_client.aio_transport import AioTransport
from lockd_client.credentials import Credentials
from lockd_client.endpoints import parse_endpoint
from lockd_client.values import AccessToken, MemberChange, NewToken, Quota, RequestId, Role


class _Administration:
    """A part of the client, which has the transport."""

    _transport: AioTransport
    _credentials: Credentials

    # ---- who may do what: for admins whose own token is for all names

    async def create_token(
        self,
        name: str,
        role: Role | str,
        prefixes: Iterable[str] = (),
        *,
        secret: str | None = None,
        request: RequestId | None = None,
    ) -> NewToken:
        """Lets whoever has the secret of the answer call the cluster as `name`. The secret is made here and not sent:
        the cluster keeps its hash.

        name: 1 to 64 of A-Z a-z 0-9 . _ @ : -; tokens of one name are one caller, so that one can take the place of
        another. role: read, lock or admin. prefixes: of the names of the locks that it is for, at most 64; none: all
        names. secret: one of the caller's own, of 32 to 512 printable ASCII characters without blanks. request: as in
        try_lock, with the same secret.
        """
        return await self._transport.ask(tokens.create(name, role, prefixes, secret, request))

    async def list_tokens(self) -> tuple[AccessToken, ...]:
        """The tokens that create_token() made, in the order of their ids. Those of cluster.yml are not among them."""
        found: tuple[AccessToken, ...] = ()
        after = 0
        while True:
            those, after = await self._transport.ask(tokens.page(after))
            found += tuple(those)
            if not after:
                return found

    async def revoke_token(self, id: int) -> bool:
        """From the answer on nothing is done with this token: streams and watches that it opened end. What was done
        with it stays; what it holds ends with its lease. False if there is no such token (any more). An identity that
        has another token goes on with that one.
        """
        return await self._transport.ask(tokens.revoke(id))

    async def change_member(self, node_id: int, *, lets_in: bool, endpoint: str | None = None) -> MemberChange:
        """Lets a node in that waits to be a member, or removes one. status() says who is, and what has settled.

        endpoint: ask this node, once. A node that is asked for its own removal first sends away the callers that use no
        request ids. It may stop before it answers.
        """
        if endpoint is not None:
            endpoint = parse_endpoint(endpoint)
            self._credentials.check(endpoint)
        return await self._transport.ask(members.change(node_id, lets_in=lets_in, endpoint=endpoint or ""))

    async def set_quota(
        self,
        *,
        prefix: str = "",
        identity: str = "",
        holds: int | None = None,
        waiters: int | None = None,
        sessions: int | None = None,
    ) -> Quota:
        """Bounds how many locks may be held (`holds`) and waited for (`waiters`) in the whole cluster under a prefix of
        their names, or by a caller's identity; of an identity also how many sessions it may have. What is None stays as
        it was. A request beyond a bound raises LimitReached with the reason QUOTA_REACHED.

        What is held already stays. The answer says how much is used now.
        """
        return await self._transport.ask(quotas.set_bounds(prefix, identity, holds, waiters, sessions))

    async def list_quotas(self) -> tuple[Quota, ...]:
        """The quotas that this caller may see, and how much of them is used. It takes no admin."""
        return await self._transport.ask(quotas.all_quotas())

    async def remove_quota(self, *, prefix: str = "", identity: str = "") -> bool:
        """Takes all bounds of a prefix, or of an identity, away. False if there were none."""
        return await self._transport.ask(quotas.remove(prefix, identity))
