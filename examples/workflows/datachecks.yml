- name: GenesHaveTranscripts
  groups: [core, corelike]
  expects: every gene has a transcript
  no_rows: SELECT gene_id FROM gene LEFT JOIN transcript USING (gene_id) WHERE transcript_id IS NULL
