"""Tests that a handover's events say how its genome differs from its predecessor."""

import itertools
import random
from pathlib import Path

import pytest

from lockd.workflows.databases import Address, announcements, genomes, metadata
from lockd.workflows.databases.announcements import Announcement
from lockd.workflows.databases.mysql.connection import open_session
from tests.support.tiers import mostly_long
from tests.workflows.databases.rich import create
from tests.workflows.handover import samples

pytestmark = pytest.mark.slow

META = {
    "species__production_name": "oat",
    "assembly__accession": "GCA_1",
    "assembly__default": "v1",
    "assembly__name": "v1.p1",
    "genebuild__version": "first",
    "genebuild__start_date": "2026-01",
    "genebuild__last_geneset_update": "2026-03",
}


class History:
    """Records handovers of one species."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.store = Address.of(f"sqlite:///{folder}/metadata.db")
        self._tokens = map(str, itertools.count())

    def hand_over(self, release=110, place="staging", *, prefix="", name="", fails=False, sql=(), **meta):
        """Returns the types of the events that the handover sends, or that it leaves unsent if it fails."""
        source = Address.of(f"sqlite:///{self.folder}/{prefix}oat_core_{release}_1.db")
        target = samples.sqlite(self.folder / place / f"{name or source.name}.db", genes=0, **META | meta)
        for statement in sql:
            samples.execute(Path(target.path), statement)
        token = next(self._tokens)
        metadata.load(self.store, target, token=token, release=release, source=source, content=token)
        work = announcements.take_over(self.store, token, Announcement(token, [], []), source, target)
        if fails:
            announcements.abandon(self.store, token, work)
        else:
            announcements.finish(self.store, token)
        return [event.type for event in work.events]


@pytest.fixture
def history(tmp_path):
    return History(tmp_path)


def expected(staged, release, here, there, genome):
    """Predicts the events from `staged`, which maps a release and a target to its assembly and its genes."""
    if not staged:
        return ["new_genome", "new_assembly"]
    order = [(110, here), (110, there)] if release == 110 else [(111, here), (110, here), (111, there), (110, there)]
    before = next((staged[key] for key in order if key in staged), genome)
    if before == genome:
        return ["other"]
    return ["new_genebuild" if before[0] == genome[0] else "new_assembly"]


@pytest.mark.parametrize("seed", mostly_long(range(20), in_gate=6))
def test_events_of_two_releases_and_two_targets_in_any_order_match_a_model(history, seed):
    chance = random.Random(seed)
    staged: dict[tuple[int, str], tuple[str, str]] = {}
    for _ in range(10):
        release = chance.choice((110, 111))
        here, there = chance.sample(("staging", "test"), 2)
        genome = chance.choice("AB"), chance.choice("12")
        sent = history.hand_over(release, here, assembly__default=genome[0], genebuild__version=genome[1])
        assert sent == expected(staged, release, here, there, genome)
        staged[release, here] = genome


@pytest.mark.parametrize(
    ("key", "event"),
    [
        ("genebuild__version", "new_genebuild"),
        ("genebuild__last_geneset_update", "new_genebuild"),
        ("genebuild__start_date", "other"),
        ("assembly__accession", "new_assembly"),
        ("assembly__default", "new_assembly"),
        ("assembly__name", "new_assembly"),
    ],
)
def test_change_of_one_key_is_announced(history, key, event):
    history.hand_over()
    assert history.hand_over(**{key: "changed"}) == [event]


def test_start_date_identifies_a_genebuild_without_a_version(history):
    history.hand_over(genebuild__version="")
    assert history.hand_over(genebuild__version="", genebuild__start_date="2026-02") == ["new_genebuild"]


def test_only_a_new_top_level_sequence_is_a_new_assembly(history):
    sql = [
        "ALTER TABLE meta ADD species_id DEFAULT 1",
        "CREATE TABLE coord_system AS SELECT 1 coord_system_id, 1 species_id",
        "CREATE TABLE attrib_type AS SELECT 6 attrib_type_id, 'toplevel' code",
        "CREATE TABLE seq_region AS SELECT 1 seq_region_id, 1 coord_system_id, 5000000000 length",
        "CREATE TABLE seq_region_attrib AS SELECT 1 seq_region_id, 6 attrib_type_id",
    ]
    history.hand_over(sql=sql)
    sql.append("INSERT INTO seq_region VALUES (2, 1, 16569)")
    assert history.hand_over(sql=sql) == ["other"]
    sql.append("INSERT INTO seq_region_attrib VALUES (2, 6)")
    assert history.hand_over(sql=sql) == ["new_assembly"]


def test_upgrade_alone_announces_nothing_new(history):
    history.hand_over()
    samples.execute(history.folder / "metadata.db", "DROP TABLE lockd_genome_details")
    assert history.hand_over() == ["other"]


def test_release_follows_the_previous_one_on_the_other_staging_server(history):
    history.hand_over(110, "even")
    history.hand_over(111, "odd", assembly__default="v2")
    assert history.hand_over(112, "even", assembly__default="v2") == ["other"]


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("other", [{"release": 111}, {"place": "test"}, {"name": "trial"}])
def test_correction_does_not_announce_the_assembly_of_another_release_or_target(history, other, fails):
    history.hand_over()
    assert history.hand_over(**other, fails=fails, assembly__default="v2") == ["new_assembly"]
    assert history.hand_over() == ["other"]


@pytest.mark.parametrize("release", [110, 111])
def test_copy_that_was_renamed_to_replace_a_database_is_the_next_predecessor(history, release):
    history.hand_over()
    assert history.hand_over(prefix="ada_", name="oat_core_110_1", genebuild__version="second") == ["new_genebuild"]
    assert history.hand_over(release) == ["new_genebuild"]


@pytest.mark.parametrize("setting", ["max_join_size = 150", "sql_mode = 'ANSI'"])
def test_genome_is_measured_whatever_the_servers_defaults(mariadb, new_name, setting):
    script = """
        CREATE TABLE meta AS SELECT 1 meta_id, 1 species_id, 'species.production_name' meta_key, 'oat' meta_value;
        CREATE TABLE coord_system AS SELECT 1 coord_system_id, 1 species_id;
        CREATE TABLE attrib_type AS SELECT 6 attrib_type_id, 'toplevel' code;
        CREATE TABLE seq_region AS SELECT seq seq_region_id, 1 coord_system_id, 5 length FROM seq_1_to_200;
        CREATE TABLE seq_region_attrib AS SELECT seq seq_region_id, 6 attrib_type_id FROM seq_1_to_200;
    """
    database = create(mariadb.with_name(new_name()), script)
    with open_session(mariadb) as execute:
        execute("SET @mode = @@GLOBAL.sql_mode")
        execute(f"SET GLOBAL {setting}")
        try:
            details = genomes.read(database, "", with_details=True)[0]["oat"].details
        finally:
            execute("SET GLOBAL max_join_size = DEFAULT, GLOBAL sql_big_selects = 1, GLOBAL sql_mode = @mode")
    assert details is not None
    assert details.base_count == 1000
