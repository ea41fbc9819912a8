"""Shares a metadata node among tenants: fair queueing, operation limits and early refusal."""
