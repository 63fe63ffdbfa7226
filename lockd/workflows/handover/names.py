"""Parses the names of Ensembl databases, which have these forms:

homo_sapiens_core_100_38                species, type, release and assembly
bacteria_0_collection_core_47_100_1     the same, with the Ensembl Genomes release before the Ensembl release
ensembl_compara_plants_homology_47_100  a comparison of many species, with a division and no assembly
ensembl_ancestral_100                   ancestral sequences, named like a comparison
"""

import re
from dataclasses import dataclass

SPECIES_TYPES = ("core", "rnaseq", "cdna", "otherfeatures", "variation", "funcgen")
TYPES = (*SPECIES_TYPES, "compara", "ancestral")

_SINGLE_SPECIES = re.compile(
    rf"(?P<species>[A-Za-z0-9_]+)_(?P<type>{'|'.join(SPECIES_TYPES)})"
    r"(_\d{1,6})?_(?P<release>\d{1,6})_(?P<assembly>\d{1,6})",
    re.ASCII,
)
_MULTI_SPECIES = re.compile(
    r"ensembl_((?P<compara>compara)(_(?P<division>[a-z]+)(_homology)?)?|ancestral(_(?P<ancestral_division>[a-z]+))?)"
    r"(_\d{1,6})?_(?P<release>\d{1,6})",
    re.ASCII,
)
_FORMS = "SPECIES_TYPE_RELEASE_ASSEMBLY, such as homo_sapiens_core_100_38, or ensembl_compara_RELEASE"


class BadName(ValueError):
    """The name does not follow Ensembl's naming convention for databases."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DatabaseName:
    """The parts of an Ensembl database's name.

    Compara and ancestral databases have a `division`, but no `species` or `assembly`. For other types it is the
    reverse.
    """

    text: str
    type: str
    release: int
    species: str = ""
    assembly: str = ""
    division: str = ""

    @classmethod
    def parse(cls, text: str) -> DatabaseName:
        """Splits a database name into its parts. Raises BadName if it is not an Ensembl name."""
        if found := _SINGLE_SPECIES.fullmatch(text):
            return cls(
                text=text,
                type=found["type"],
                release=int(found["release"]),
                species=found["species"],
                assembly=found["assembly"],
            )
        if found := _MULTI_SPECIES.fullmatch(text):
            return cls(
                text=text,
                type="compara" if found["compara"] else "ancestral",
                release=int(found["release"]),
                division=found["division"] or found["ancestral_division"] or "vertebrates",
            )
        raise BadName(f"{text} is not the name of an Ensembl database: {_FORMS}")

    @property
    def datacheck_groups(self) -> tuple[str, str]:
        """The groups of the datachecks that apply: the type, and the group that Ensembl's service has for it."""
        return self.type, "corelike" if self.type in ("rnaseq", "cdna", "otherfeatures") else self.type

    @property
    def is_collection(self) -> bool:
        return self.species.endswith("_collection")

    @property
    def is_bacteria(self) -> bool:
        return "bacteria" in (self.species or self.division)

    @property
    def is_grch37(self) -> bool:
        """True for a database of GRCh37, the older human assembly that Ensembl still maintains.

        This is always False for a compara database, whose name does not show the assembly.
        """
        return self.species == "homo_sapiens" and self.assembly == "37"

    @property
    def core(self) -> str:
        """The name of the core database of the same species, release and assembly."""
        head, _, numbers = self.text.rpartition(f"_{self.type}_")
        return f"{head}_core_{numbers}"
