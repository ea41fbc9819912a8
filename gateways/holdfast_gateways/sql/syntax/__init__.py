"""The text of statements: what DataFusion does not parse, ignores or would get wrong."""
