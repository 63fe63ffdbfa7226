"""Reads a pipeline's `wait_for` rules. Such a rule blocks an analysis until all jobs of another one are done."""

from collections import defaultdict
from collections.abc import Collection, Mapping

from sqlalchemy import Connection, select

from lockd.workflows.event.ehive.tables import analysis_base, analysis_ctrl_rule, dataflow_rule, dataflow_target


def awaited_analyses(connection: Connection, table_names: Collection[str]) -> Mapping[str, set[str]]:
    """Maps the name of each analysis that has rules to the analyses that it waits for."""
    if analysis_ctrl_rule.name not in table_names:
        return {}
    query = select(analysis_base.c.logic_name, analysis_ctrl_rule.c.condition_analysis_url)
    query = query.where(analysis_base.c.analysis_id == analysis_ctrl_rule.c.ctrled_analysis_id)
    awaited = defaultdict(set)
    for name, url in connection.execute(query):
        awaited[name].add(_name_in(url))
    return dict(awaited)


def queueing_deadlocks(connection: Connection, table_names: Collection[str], analysis: str) -> bool:
    """Returns whether a blocked job of an analysis can keep the descendants of its other jobs from ever running.

    This is the case if dataflow and rules lead from the analysis to one that waits for it.
    """
    awaited = awaited_analyses(connection, table_names)
    waiting = {name for name, conditions in awaited.items() if analysis in conditions}
    if not waiting or not {dataflow_rule.name, dataflow_target.name}.issubset(table_names):
        return bool(waiting)
    targets = _dataflow(connection)
    reached: set[str] = set()
    pending = {analysis}
    while pending:
        name = pending.pop()
        reached.add(name)
        pending |= {*targets.get(name, ()), *awaited.get(name, ())} - reached
    return bool(reached & waiting)


def _dataflow(connection: Connection) -> Mapping[str, set[str]]:
    """Maps the name of each analysis to those in which it creates jobs."""
    query = select(analysis_base.c.logic_name, dataflow_target.c.to_analysis_url).where(
        analysis_base.c.analysis_id == dataflow_rule.c.from_analysis_id,
        dataflow_rule.c.dataflow_rule_id == dataflow_target.c.source_dataflow_rule_id,
    )
    targets = defaultdict(set)
    for name, url in connection.execute(query):
        targets[name].add(_name_in(url))
    return targets


def _name_in(url: str) -> str:
    """Returns the analysis that a rule refers to, either by its name or by a URL that ends in `logic_name=NAME`."""
    return url.rpartition("logic_name=")[2]
