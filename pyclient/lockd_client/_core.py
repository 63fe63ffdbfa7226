"""Lets Python load the clients, locks and decorated functions that releases up to 0.9 pickled.

A pickle names the module of each class and function in it, and those releases kept them in a package of this name.
Only unpickling imports this module.
"""

import sys

from lockd_client._api import copies, current_run, options
from lockd_client._holds import lock_state, minimum_hold
from lockd_client._schedules import cron, periods, run_spec

for module in (copies, cron, current_run, lock_state, minimum_hold, options, periods, run_spec):
    sys.modules[f"{__name__}.{module.__name__.rpartition('.')[2]}"] = module
