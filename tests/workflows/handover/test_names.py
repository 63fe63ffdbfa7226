"""Tests parsing the names of Ensembl databases."""

import pytest

from lockd.workflows.handover.names import BadName, DatabaseName

SPECIES = [
    # name, species, type, release, assembly
    ("homo_sapiens_core_100_38", "homo_sapiens", "core", 100, "38"),
    ("homo_sapiens_core_96_101", "homo_sapiens", "core", 96, "101"),
    ("homo_sapiens_variation_100_37", "homo_sapiens", "variation", 100, "37"),
    ("mus_musculus_rnaseq_99_38", "mus_musculus", "rnaseq", 99, "38"),
    ("mus_musculus_cdna_99_38", "mus_musculus", "cdna", 99, "38"),
    ("mus_musculus_otherfeatures_99_38", "mus_musculus", "otherfeatures", 99, "38"),
    ("bacteria_0_collection_core_47_100_1", "bacteria_0_collection", "core", 100, "1"),
    ("canis_lupus_familiarisbasenji_funcgen_100_11", "canis_lupus_familiarisbasenji", "funcgen", 100, "11"),
    ("arabidopsis_thaliana_core_48_101_11", "arabidopsis_thaliana", "core", 101, "11"),
    ("a_core_core_100_1", "a_core", "core", 100, "1"),
]

OF_MANY = [
    # name, type, division, release
    ("ensembl_compara_100", "compara", "vertebrates", 100),
    ("ensembl_compara_plants_47_100", "compara", "plants", 100),
    ("ensembl_compara_pan_homology_47_100", "compara", "pan", 100),
    ("ensembl_compara_metazoa_100", "compara", "metazoa", 100),
    ("ensembl_ancestral_100", "ancestral", "vertebrates", 100),
    ("ensembl_ancestral_plants_47_100", "ancestral", "plants", 100),
]

BAD = [
    "",
    "orders",
    "homo_sapiens",
    "homo_sapiens_core",
    "homo_sapiens_core_100",
    "homo_sapiens_core_100_38a",
    "homo_sapiens_core_100_38_",
    "homo_sapiens_core_1_47_100_1",
    "homo_sapiens_proteins_100_38",
    "_core_100_38",
    "homo sapiens_core_100_38",
    "homo_sapiens_core_100_38\n",
    "homo_sapiens_core_\u0661\u0660\u0660_38",
    "homo_sapiens_core_100_12345678",
    "ensembl_compara",
    "ensembl_compara_plants",
    "ensembl_compara_plants_homology",
    "ensembl_compara_plants_1_47_100",
    "ensembl_ancestral_plants_homology_100",
    "ensembl_production_100",
]


@pytest.mark.parametrize(("text", "species", "of_type", "release", "assembly"), SPECIES)
def test_species_database_name_is_parsed(text, species, of_type, release, assembly):
    name = DatabaseName.parse(text)
    assert (name.species, name.type, name.assembly, name.division) == (species, of_type, assembly, "")
    assert name.release == release


@pytest.mark.parametrize(("text", "of_type", "division", "release"), OF_MANY)
def test_multi_species_database_name_is_parsed(text, of_type, division, release):
    name = DatabaseName.parse(text)
    assert (name.species, name.type, name.assembly, name.division) == ("", of_type, "", division)
    assert name.release == release


@pytest.mark.parametrize("text", BAD)
def test_database_name_that_does_not_follow_the_ensembl_format_is_refused(text):
    with pytest.raises(BadName, match="is not the name of an Ensembl database: SPECIES_TYPE_RELEASE_ASSEMBLY"):
        DatabaseName.parse(text)


def test_grch37_and_bacteria_databases_are_recognised_by_name():
    assert DatabaseName.parse("homo_sapiens_core_100_37").is_grch37
    assert not DatabaseName.parse("homo_sapiens_core_100_38").is_grch37
    assert not DatabaseName.parse("mus_musculus_core_100_37").is_grch37
    assert DatabaseName.parse("bacteria_0_collection_core_47_100_1").is_bacteria
    assert DatabaseName.parse("ensembl_compara_bacteria_47_100").is_bacteria


@pytest.mark.parametrize(
    ("text", "core"),
    [
        ("homo_sapiens_variation_100_38", "homo_sapiens_core_100_38"),
        ("bacteria_0_collection_funcgen_47_100_1", "bacteria_0_collection_core_47_100_1"),
        ("a_variation_variation_100_1", "a_variation_core_100_1"),
        ("homo_sapiens_core_100_38", "homo_sapiens_core_100_38"),
    ],
)
def test_ensembl_variation_or_funcgen_database_name_maps_to_its_core_database_name(text, core):
    assert DatabaseName.parse(text).core == core
