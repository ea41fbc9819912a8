"""Makes audit records: which RPCs are audited, who calls them, and how refusals are counted."""
