"""Shortens two times in the daemons, so that a run of a minute sees them pass many times.

Python imports it at its start, if this folder is on PYTHONPATH.
"""

from functools import partial

from holdfast import Timeouts
from holdfast_gateways.runtime import config
from holdfast_metanode.state.streams import producers

producers.EXPIRY_MS = 4000  # Instead of a day.
config.Timeouts = partial(Timeouts, file_s=1)  # How long a batch waits for data nodes: 30 s.
