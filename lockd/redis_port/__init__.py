"""Serves Redis lock libraries on a port of their own. It stores no other data, and runs no Lua (docs/adr/0052).

A command passes through these modules in order: listener, connection, resp, commands, scripts, locks and proposer.
A hand-written script passes through lua, recognition and own_scripts instead of scripts.
"""
