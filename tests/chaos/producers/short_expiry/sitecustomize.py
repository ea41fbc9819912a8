"""Makes metadata nodes forget an idle producer after seconds instead of a day.

Python imports it at its start, if this folder is on PYTHONPATH.
"""

from holdfast_metanode.state.streams import producers

producers.EXPIRY_MS = 4000
