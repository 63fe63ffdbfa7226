"""Creates, revokes and lists access tokens, which are stored as hashes of their secrets.

The commands have already been authorized by lockd.access.
"""

from lockd.machine.commands import CreateCredential, Deny, ListCredentials, RevokeCredential
from lockd.machine.dedup import look_up, record_outcome, replay_final
from lockd.machine.outcomes import CredentialCreated, CredentialInfo, CredentialRevoked, Credentials, Outcome, Refusal
from lockd.machine.state import State
from lockd.machine.tables import Credential
from lockd.machine.transaction import Transaction


def create(txn: Transaction, command: CreateCredential) -> Outcome:
    previous = look_up(txn, command.request)
    if previous is not None:
        return replay_final(txn, previous)
    state = txn.state
    if state.credential_of(command.sha256) is not None:
        return Refusal.SECRET_IN_USE
    id = state.scalars.last_credential + 1
    state.set_scalars(last_credential=id)
    state.put_credential(
        Credential(
            id=id,
            name=command.name,
            role=command.role,
            prefixes=command.prefixes,
            sha256=command.sha256,
            created_ms=txn.now,
            created_by=command.request.key.caller,
        )
    )
    return record_outcome(txn, command.request, CredentialCreated(id))


def revoke(txn: Transaction, command: RevokeCredential) -> Outcome:
    credential = txn.state.credentials.get(command.id)
    if credential is not None:
        txn.state.drop_credential(credential)
    return CredentialRevoked(credential is not None)


def list_credentials(state: State, command: ListCredentials) -> Credentials:
    found = [row for id, row in state.credentials.items() if id > command.after]
    page = found[: command.limit]
    entries = tuple(
        CredentialInfo(
            id=row.id,
            name=row.name,
            role=row.role,
            prefixes=row.prefixes,
            created_ms=row.created_ms,
            created_by=row.created_by,
        )
        for row in page
    )
    return Credentials(entries, page[-1].id if len(found) > len(page) else 0)


def deny(_txn: Transaction, command: Deny) -> Outcome:
    return Refusal.DENIED if command.is_known else Refusal.UNKNOWN_CALLER
