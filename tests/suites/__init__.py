"""This package contains the long suites. catalog.py lists them, and their test files run a short share of each."""
