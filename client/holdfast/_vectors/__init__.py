"""Vector indexes. Only `index` and `values` can be imported without their extra."""
