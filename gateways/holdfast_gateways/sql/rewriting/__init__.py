"""Rewrites statements for which DataFusion would fail or give a wrong answer.

To bind a part of a statement is to resolve its names and types, and to apply the corrections.
docs/decisions/0034-tables.md gives the reasons.
"""
