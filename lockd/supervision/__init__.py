"""This package keeps a command from outliving its lock, for `lockd run`, event commands and datachecks.

    supervisor            `lockd run`, or runner.py for a workflow service; uses child.py
    ├─ watchdog           watchdog.py
    │  └─ command
    └─ witness            witness.py, in the command's process group

The supervisor and the watchdog both know the lease's deadline, and each ends the work if the other fails. The package
uses only the standard library, and imports nothing after the command has started.
"""
