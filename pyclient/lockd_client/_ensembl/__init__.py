"""This package has the code behind the clients of Ensembl's services: resource locks, handovers and events."""
