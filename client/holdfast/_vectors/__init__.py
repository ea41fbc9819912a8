"""Vector indexes. All modules but `index` and `values` need the optional dependencies."""
