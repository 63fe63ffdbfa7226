"""Tests the console. This folder is a package so that its browser is closed before other tests need an event loop."""
