"""Adds quotas to the naive model of the state machine."""

from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.machine import tables as t
from tests.machine.model_state import ModelState, names_of


class ModelQuotas(ModelState):
    def over(
        self, request: c.Request, counts: c.QuotaResource, *names: str, old: t.Hold | None = None
    ) -> o.Outcome | None:
        """Records and returns the refusal if a quota would be exceeded, or returns None. Without names, it checks
        sessions. The hold `old` is about to be replaced, so that only additions count.
        """
        asked = self.counted(request.key.caller, names) if names else [t.QuotaKey("", request.key.caller)]
        freed = self.counted(old.key.caller, names_of(old.wants)) if old else []
        for key in dict.fromkeys(key for key in asked if key in self.quotas):
            for used in self.all_used(key):
                added = asked.count(key) - freed.count(key)
                if used.counts is counts and added > 0 and used.used + added > used.most:
                    names = (*key, counts.name)
                    self.note(request.key, "OverQuota", token=used.used, count=used.most, names=names)
                    return o.OverQuota(used)
        return None

    def counted(self, caller: str, names: tuple[str, ...]) -> list[t.QuotaKey]:
        """Returns the key of each quota once for each of the names that count towards it."""
        found = []
        for name in names:
            prefixes = sorted((key for key in self.quotas if key.prefix and name.startswith(key.prefix)), key=by_length)
            found += [t.QuotaKey("", caller), *prefixes]
        return found

    def SetQuota(self, ask: c.SetQuota) -> None:
        self.answer(ask.call, self.once(ask.request) or self.set_quota(ask))

    def set_quota(self, ask: c.SetQuota) -> o.Outcome:
        key = t.QuotaKey(ask.prefix, ask.identity)
        before = self.quotas.pop(key, None)
        if ask.bounds:
            if before is None and len(self.quotas) == self.limits.quotas:
                del self.records[ask.request.key]
                return o.Refusal.TOO_MANY_QUOTAS
            kept = [bound for bound in (before.bounds if before else ()) if bound.counts not in dict(ask.bounds)]
            bounds = tuple(sorted([*kept, *ask.bounds], key=lambda bound: bound.counts.value))
            self.quotas[key] = t.Quota(*key, bounds)
        self.note(ask.request.key, "QuotaSet", count=int(before is not None), names=tuple(key))
        return o.QuotaSet(before is not None, self.all_used(key))

    def ListQuotas(self, ask: c.ListQuotas) -> None:
        self.answer(ask.call, o.Quotas(tuple(used for key in sorted(self.quotas) for used in self.all_used(key))))


def by_length(key: t.QuotaKey) -> int:
    return len(key.prefix)
