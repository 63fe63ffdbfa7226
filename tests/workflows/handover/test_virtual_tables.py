"""Tests that virtual tables neither make an empty SQLite database look full, nor keep a target from being corrected."""

import sqlite3
from contextlib import closing

import pytest

from lockd.workflows.handover import Rejected
from tests.workflows.handover import samples
from tests.workflows.handover.samples import CORE

# These have the tables that the extensions create, without the extensions.
UNKNOWN = "PRAGMA writable_schema = ON; INSERT INTO sqlite_master VALUES ('table', 'v', 'v', 0, 'CREATE VIRTUAL TABLE v"
SQLITE_VEC = f"CREATE TABLE v_info AS SELECT 1; CREATE TABLE v_rowids (id); {UNKNOWN} USING vec0(a float[2])')"
SPATIALITE = (
    "CREATE TABLE spatial_ref_sys AS SELECT 4326; CREATE TABLE geometry_columns_time AS SELECT 1;"
    f" CREATE TABLE spatialite_history AS SELECT 1; {UNKNOWN} USING VirtualSpatialIndex()')"
)
FTS5 = "CREATE VIRTUAL TABLE v USING fts5 (text)"
RTREE = "CREATE VIRTUAL TABLE v USING rtree (id, first, last)"
SCHEMAS = {
    "fts4": "CREATE VIRTUAL TABLE v USING fts4 (text); INSERT INTO v VALUES ('a'); DELETE FROM v",
    "fts5": FTS5,
    "of meta": "CREATE VIRTUAL TABLE v USING fts5 (meta_key, content = meta); INSERT INTO v (v) VALUES ('rebuild')",
    "rtree": RTREE,
    "sqlite-vec": SQLITE_VEC,
    "SpatiaLite": SPATIALITE,
}


def extended(database, script):
    with closing(sqlite3.connect(database.path)) as connection:
        connection.executescript(script)
    return database


def staged(site, genes, script):
    return extended(samples.sqlite(site.folder / "staging" / f"{CORE}.db", genes=genes), script)


@pytest.mark.parametrize("script", SCHEMAS.values(), ids=SCHEMAS)
def test_only_a_source_with_genes_replaces_a_target_with_genes(site, script):
    staged(site, 2, script)
    with pytest.raises(Rejected, match="has not been loaded"):
        site.run(extended(site.source(0), script))
    assert site.run(extended(site.source(3), script))


@pytest.mark.parametrize("script", [FTS5, RTREE, SQLITE_VEC, SPATIALITE])
def test_source_with_nothing_but_an_empty_virtual_table_is_empty(site, script):
    with pytest.raises(Rejected, match="is empty: none of its tables has a row"):
        site.run(extended(site.source(0, schema_version="", species__division=""), script))


@pytest.mark.parametrize(
    ("script", "row"),
    [
        (FTS5, "INSERT INTO v VALUES ('a')"),
        (RTREE, "INSERT INTO v VALUES (1, 2, 3)"),
        (SQLITE_VEC, "INSERT INTO v_rowids VALUES (1)"),
    ],
)
def test_target_whose_data_are_all_in_a_virtual_table_is_replaced_only_by_a_source_with_data(site, script, row):
    staged(site, 0, f"{script}; {row}")
    with pytest.raises(Rejected, match="has not been loaded"):
        site.run(extended(site.source(0), script))
    assert site.run(extended(site.source(0), f"{script}; {row}"))


def test_target_with_a_table_of_an_unknown_module_is_corrected(site):
    target = staged(site, 2, SQLITE_VEC)
    site.work(site.run(extended(site.source(3), SQLITE_VEC)))
    assert samples.genes(target) == 3
