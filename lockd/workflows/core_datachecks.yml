# Starter datachecks for Ensembl's core schema: required meta keys, and references between tables.
#
# Copy this file, adapt it to your site, and name the copy in the handover service's setting dc_uri.
# The queries run on MySQL, MariaDB and SQLite. A failed check shows the first rows that violate it.

# ---- meta keys

- name: SchemaVersion
  groups: [core, corelike]
  expects: meta has exactly one schema_version
  value: SELECT COUNT(*) FROM meta WHERE meta_key = 'schema_version' AND meta_value <> ''
  equals: 1

- name: SchemaType
  groups: [core, corelike]
  expects: meta gives the schema_type core
  value: SELECT COUNT(*) FROM meta WHERE meta_key = 'schema_type' AND meta_value = 'core'
  equals: 1

- name: HasCoordinateSystem
  groups: [core, corelike]
  expects: there is a coordinate system
  value: SELECT COUNT(*) FROM coord_system
  at_least: 1

# Without the CAST, MySQL 5.7 refuses to compare a latin1 column with this list of keys.
- name: RequiredMetaKeys
  groups: [core]
  expects: every species has exactly one value for each required meta key
  no_rows: |
    SELECT species.species_id, required.meta_key
    FROM (SELECT DISTINCT species_id FROM coord_system) species
    CROSS JOIN (
      SELECT 'species.production_name' AS meta_key
      UNION ALL SELECT 'species.scientific_name'
      UNION ALL SELECT 'species.taxonomy_id'
      UNION ALL SELECT 'species.division'
      UNION ALL SELECT 'assembly.default'
      UNION ALL SELECT 'assembly.name'
      UNION ALL SELECT 'genebuild.start_date'
    ) required
    WHERE 1 <> (
      SELECT COUNT(*) FROM meta
      WHERE meta.species_id = species.species_id AND meta.meta_value <> ''
        AND CAST(meta.meta_key AS CHAR) = required.meta_key
    )

# ---- genes

- name: GenesHaveTranscripts
  groups: [core, corelike]
  expects: every gene has a transcript
  no_rows: |
    SELECT g.gene_id FROM gene g
    LEFT JOIN transcript t ON t.gene_id = g.gene_id WHERE t.transcript_id IS NULL

- name: TranscriptsHaveExons
  groups: [core, corelike]
  expects: every transcript has an exon
  no_rows: |
    SELECT t.transcript_id FROM transcript t
    LEFT JOIN exon_transcript et ON et.transcript_id = t.transcript_id WHERE et.exon_id IS NULL

- name: CanonicalTranscripts
  groups: [core]
  expects: the canonical transcript of a gene is one of its transcripts
  no_rows: |
    SELECT g.gene_id, g.canonical_transcript_id FROM gene g
    LEFT JOIN transcript t ON t.transcript_id = g.canonical_transcript_id AND t.gene_id = g.gene_id
    WHERE t.transcript_id IS NULL

- name: TranslationExons
  groups: [core, corelike]
  expects: a translation starts and ends in exons of its own transcript
  no_rows: |
    SELECT t.translation_id FROM translation t
    LEFT JOIN exon_transcript s ON s.transcript_id = t.transcript_id AND s.exon_id = t.start_exon_id
    LEFT JOIN exon_transcript e ON e.transcript_id = t.transcript_id AND e.exon_id = t.end_exon_id
    WHERE s.exon_id IS NULL OR e.exon_id IS NULL

# ---- references between tables. NULL is allowed wherever the schema allows it.

- name: SeqRegionReferences
  groups: [core, corelike]
  expects: seq_region refers only to existing rows of coord_system
  no_rows: |
    SELECT 'coord_system_id' AS reference, c.coord_system_id AS missing FROM seq_region c
    LEFT JOIN coord_system p ON p.coord_system_id = c.coord_system_id WHERE p.coord_system_id IS NULL

- name: MetaCoordReferences
  groups: [core, corelike]
  expects: meta_coord refers only to existing rows of coord_system
  no_rows: |
    SELECT 'coord_system_id' AS reference, c.coord_system_id AS missing FROM meta_coord c
    LEFT JOIN coord_system p ON p.coord_system_id = c.coord_system_id WHERE p.coord_system_id IS NULL

- name: DnaReferences
  groups: [core, corelike]
  expects: dna refers only to existing rows of seq_region
  no_rows: |
    SELECT 'seq_region_id' AS reference, c.seq_region_id AS missing FROM dna c
    LEFT JOIN seq_region p ON p.seq_region_id = c.seq_region_id WHERE p.seq_region_id IS NULL

- name: AssemblyReferences
  groups: [core, corelike]
  expects: assembly refers only to existing rows of seq_region
  no_rows: |
    SELECT 'asm_seq_region_id' AS reference, c.asm_seq_region_id AS missing FROM assembly c
    LEFT JOIN seq_region p ON p.seq_region_id = c.asm_seq_region_id WHERE p.seq_region_id IS NULL
    UNION ALL
    SELECT 'cmp_seq_region_id', c.cmp_seq_region_id FROM assembly c
    LEFT JOIN seq_region p ON p.seq_region_id = c.cmp_seq_region_id WHERE p.seq_region_id IS NULL

- name: AssemblyExceptionReferences
  groups: [core, corelike]
  expects: assembly_exception refers only to existing rows of seq_region
  no_rows: |
    SELECT 'seq_region_id' AS reference, c.seq_region_id AS missing FROM assembly_exception c
    LEFT JOIN seq_region p ON p.seq_region_id = c.seq_region_id WHERE p.seq_region_id IS NULL
    UNION ALL
    SELECT 'exc_seq_region_id', c.exc_seq_region_id FROM assembly_exception c
    LEFT JOIN seq_region p ON p.seq_region_id = c.exc_seq_region_id WHERE p.seq_region_id IS NULL

- name: SeqRegionAttribReferences
  groups: [core, corelike]
  expects: seq_region_attrib refers only to existing rows of seq_region and attrib_type
  no_rows: |
    SELECT 'seq_region_id' AS reference, c.seq_region_id AS missing FROM seq_region_attrib c
    LEFT JOIN seq_region p ON p.seq_region_id = c.seq_region_id WHERE p.seq_region_id IS NULL
    UNION ALL
    SELECT 'attrib_type_id', c.attrib_type_id FROM seq_region_attrib c
    LEFT JOIN attrib_type p ON p.attrib_type_id = c.attrib_type_id WHERE p.attrib_type_id IS NULL

- name: SeqRegionSynonymReferences
  groups: [core, corelike]
  expects: seq_region_synonym refers only to existing rows of seq_region
  no_rows: |
    SELECT 'seq_region_id' AS reference, c.seq_region_id AS missing FROM seq_region_synonym c
    LEFT JOIN seq_region p ON p.seq_region_id = c.seq_region_id WHERE p.seq_region_id IS NULL

- name: KaryotypeReferences
  groups: [core, corelike]
  expects: karyotype refers only to existing rows of seq_region
  no_rows: |
    SELECT 'seq_region_id' AS reference, c.seq_region_id AS missing FROM karyotype c
    LEFT JOIN seq_region p ON p.seq_region_id = c.seq_region_id WHERE p.seq_region_id IS NULL

- name: AnalysisDescriptionReferences
  groups: [core, corelike]
  expects: analysis_description refers only to existing rows of analysis
  no_rows: |
    SELECT 'analysis_id' AS reference, c.analysis_id AS missing FROM analysis_description c
    LEFT JOIN analysis p ON p.analysis_id = c.analysis_id WHERE p.analysis_id IS NULL

- name: GeneReferences
  groups: [core, corelike]
  expects: gene refers only to existing rows of seq_region, analysis and xref
  no_rows: |
    SELECT 'seq_region_id' AS reference, c.seq_region_id AS missing FROM gene c
    LEFT JOIN seq_region p ON p.seq_region_id = c.seq_region_id WHERE p.seq_region_id IS NULL
    UNION ALL
    SELECT 'analysis_id', c.analysis_id FROM gene c
    LEFT JOIN analysis p ON p.analysis_id = c.analysis_id WHERE p.analysis_id IS NULL
    UNION ALL
    SELECT 'display_xref_id', c.display_xref_id FROM gene c
    LEFT JOIN xref p ON p.xref_id = c.display_xref_id
    WHERE p.xref_id IS NULL AND c.display_xref_id IS NOT NULL

- name: GeneAttribReferences
  groups: [core, corelike]
  expects: gene_attrib refers only to existing rows of gene and attrib_type
  no_rows: |
    SELECT 'gene_id' AS reference, c.gene_id AS missing FROM gene_attrib c
    LEFT JOIN gene p ON p.gene_id = c.gene_id WHERE p.gene_id IS NULL
    UNION ALL
    SELECT 'attrib_type_id', c.attrib_type_id FROM gene_attrib c
    LEFT JOIN attrib_type p ON p.attrib_type_id = c.attrib_type_id WHERE p.attrib_type_id IS NULL

- name: TranscriptReferences
  groups: [core, corelike]
  expects: transcript refers only to existing rows of gene, seq_region, analysis, xref and translation
  no_rows: |
    SELECT 'gene_id' AS reference, c.gene_id AS missing FROM transcript c
    LEFT JOIN gene p ON p.gene_id = c.gene_id
    WHERE p.gene_id IS NULL AND c.gene_id IS NOT NULL
    UNION ALL
    SELECT 'seq_region_id', c.seq_region_id FROM transcript c
    LEFT JOIN seq_region p ON p.seq_region_id = c.seq_region_id WHERE p.seq_region_id IS NULL
    UNION ALL
    SELECT 'analysis_id', c.analysis_id FROM transcript c
    LEFT JOIN analysis p ON p.analysis_id = c.analysis_id WHERE p.analysis_id IS NULL
    UNION ALL
    SELECT 'display_xref_id', c.display_xref_id FROM transcript c
    LEFT JOIN xref p ON p.xref_id = c.display_xref_id
    WHERE p.xref_id IS NULL AND c.display_xref_id IS NOT NULL
    UNION ALL
    SELECT 'canonical_translation_id', c.canonical_translation_id FROM transcript c
    LEFT JOIN translation p ON p.translation_id = c.canonical_translation_id
    WHERE p.translation_id IS NULL AND c.canonical_translation_id IS NOT NULL

- name: TranscriptAttribReferences
  groups: [core, corelike]
  expects: transcript_attrib refers only to existing rows of transcript and attrib_type
  no_rows: |
    SELECT 'transcript_id' AS reference, c.transcript_id AS missing FROM transcript_attrib c
    LEFT JOIN transcript p ON p.transcript_id = c.transcript_id WHERE p.transcript_id IS NULL
    UNION ALL
    SELECT 'attrib_type_id', c.attrib_type_id FROM transcript_attrib c
    LEFT JOIN attrib_type p ON p.attrib_type_id = c.attrib_type_id WHERE p.attrib_type_id IS NULL

- name: ExonReferences
  groups: [core, corelike]
  expects: exon refers only to existing rows of seq_region
  no_rows: |
    SELECT 'seq_region_id' AS reference, c.seq_region_id AS missing FROM exon c
    LEFT JOIN seq_region p ON p.seq_region_id = c.seq_region_id WHERE p.seq_region_id IS NULL

- name: ExonTranscriptReferences
  groups: [core, corelike]
  expects: exon_transcript refers only to existing rows of exon and transcript
  no_rows: |
    SELECT 'exon_id' AS reference, c.exon_id AS missing FROM exon_transcript c
    LEFT JOIN exon p ON p.exon_id = c.exon_id WHERE p.exon_id IS NULL
    UNION ALL
    SELECT 'transcript_id', c.transcript_id FROM exon_transcript c
    LEFT JOIN transcript p ON p.transcript_id = c.transcript_id WHERE p.transcript_id IS NULL

- name: TranslationReferences
  groups: [core, corelike]
  expects: translation refers only to existing rows of transcript
  no_rows: |
    SELECT 'transcript_id' AS reference, c.transcript_id AS missing FROM translation c
    LEFT JOIN transcript p ON p.transcript_id = c.transcript_id WHERE p.transcript_id IS NULL

- name: TranslationAttribReferences
  groups: [core, corelike]
  expects: translation_attrib refers only to existing rows of translation and attrib_type
  no_rows: |
    SELECT 'translation_id' AS reference, c.translation_id AS missing FROM translation_attrib c
    LEFT JOIN translation p ON p.translation_id = c.translation_id WHERE p.translation_id IS NULL
    UNION ALL
    SELECT 'attrib_type_id', c.attrib_type_id FROM translation_attrib c
    LEFT JOIN attrib_type p ON p.attrib_type_id = c.attrib_type_id WHERE p.attrib_type_id IS NULL

- name: ProteinFeatureReferences
  groups: [core, corelike]
  expects: protein_feature refers only to existing rows of translation and analysis
  no_rows: |
    SELECT 'translation_id' AS reference, c.translation_id AS missing FROM protein_feature c
    LEFT JOIN translation p ON p.translation_id = c.translation_id WHERE p.translation_id IS NULL
    UNION ALL
    SELECT 'analysis_id', c.analysis_id FROM protein_feature c
    LEFT JOIN analysis p ON p.analysis_id = c.analysis_id WHERE p.analysis_id IS NULL

- name: DnaAlignFeatureReferences
  groups: [core, corelike]
  expects: dna_align_feature refers only to existing rows of seq_region and analysis
  no_rows: |
    SELECT 'seq_region_id' AS reference, c.seq_region_id AS missing FROM dna_align_feature c
    LEFT JOIN seq_region p ON p.seq_region_id = c.seq_region_id WHERE p.seq_region_id IS NULL
    UNION ALL
    SELECT 'analysis_id', c.analysis_id FROM dna_align_feature c
    LEFT JOIN analysis p ON p.analysis_id = c.analysis_id WHERE p.analysis_id IS NULL

- name: ProteinAlignFeatureReferences
  groups: [core, corelike]
  expects: protein_align_feature refers only to existing rows of seq_region and analysis
  no_rows: |
    SELECT 'seq_region_id' AS reference, c.seq_region_id AS missing FROM protein_align_feature c
    LEFT JOIN seq_region p ON p.seq_region_id = c.seq_region_id WHERE p.seq_region_id IS NULL
    UNION ALL
    SELECT 'analysis_id', c.analysis_id FROM protein_align_feature c
    LEFT JOIN analysis p ON p.analysis_id = c.analysis_id WHERE p.analysis_id IS NULL

- name: RepeatFeatureReferences
  groups: [core, corelike]
  expects: repeat_feature refers only to existing rows of seq_region, repeat_consensus and analysis
  no_rows: |
    SELECT 'seq_region_id' AS reference, c.seq_region_id AS missing FROM repeat_feature c
    LEFT JOIN seq_region p ON p.seq_region_id = c.seq_region_id WHERE p.seq_region_id IS NULL
    UNION ALL
    SELECT 'repeat_consensus_id', c.repeat_consensus_id FROM repeat_feature c
    LEFT JOIN repeat_consensus p ON p.repeat_consensus_id = c.repeat_consensus_id WHERE p.repeat_consensus_id IS NULL
    UNION ALL
    SELECT 'analysis_id', c.analysis_id FROM repeat_feature c
    LEFT JOIN analysis p ON p.analysis_id = c.analysis_id WHERE p.analysis_id IS NULL

- name: SimpleFeatureReferences
  groups: [core, corelike]
  expects: simple_feature refers only to existing rows of seq_region and analysis
  no_rows: |
    SELECT 'seq_region_id' AS reference, c.seq_region_id AS missing FROM simple_feature c
    LEFT JOIN seq_region p ON p.seq_region_id = c.seq_region_id WHERE p.seq_region_id IS NULL
    UNION ALL
    SELECT 'analysis_id', c.analysis_id FROM simple_feature c
    LEFT JOIN analysis p ON p.analysis_id = c.analysis_id WHERE p.analysis_id IS NULL

- name: XrefReferences
  groups: [core, corelike]
  expects: xref refers only to existing rows of external_db
  no_rows: |
    SELECT 'external_db_id' AS reference, c.external_db_id AS missing FROM xref c
    LEFT JOIN external_db p ON p.external_db_id = c.external_db_id WHERE p.external_db_id IS NULL

- name: ObjectXrefReferences
  groups: [core, corelike]
  expects: object_xref refers only to existing rows of xref
  no_rows: |
    SELECT 'xref_id' AS reference, c.xref_id AS missing FROM object_xref c
    LEFT JOIN xref p ON p.xref_id = c.xref_id WHERE p.xref_id IS NULL

- name: ExternalSynonymReferences
  groups: [core, corelike]
  expects: external_synonym refers only to existing rows of xref
  no_rows: |
    SELECT 'xref_id' AS reference, c.xref_id AS missing FROM external_synonym c
    LEFT JOIN xref p ON p.xref_id = c.xref_id WHERE p.xref_id IS NULL

- name: ObjectXrefTargets
  groups: [core, corelike]
  expects: object_xref refers only to existing genes, transcripts and translations
  no_rows: |
    SELECT c.ensembl_object_type, c.ensembl_id FROM object_xref c
    LEFT JOIN gene p ON p.gene_id = c.ensembl_id
    WHERE c.ensembl_object_type = 'Gene' AND p.gene_id IS NULL
    UNION ALL
    SELECT c.ensembl_object_type, c.ensembl_id FROM object_xref c
    LEFT JOIN transcript p ON p.transcript_id = c.ensembl_id
    WHERE c.ensembl_object_type = 'Transcript' AND p.transcript_id IS NULL
    UNION ALL
    SELECT c.ensembl_object_type, c.ensembl_id FROM object_xref c
    LEFT JOIN translation p ON p.translation_id = c.ensembl_id
    WHERE c.ensembl_object_type = 'Translation' AND p.translation_id IS NULL
