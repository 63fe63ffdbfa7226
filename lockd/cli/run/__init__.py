"""This package defines the arguments and options of `lockd run`, and explains mistakes in them."""
