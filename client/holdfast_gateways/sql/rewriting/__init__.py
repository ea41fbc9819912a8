"""Rewrites statements where DataFusion would fail or give a wrong answer. Decision 34 lists why."""
