"""Code that the clients of Ensembl's services share."""
