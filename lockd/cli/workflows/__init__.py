"""Contains the commands for Ensembl's handover and event services."""
