"""Manages cluster membership: how nodes join, catch up, become voters and leave."""
