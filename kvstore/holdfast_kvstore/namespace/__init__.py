"""The rules of file operations, over a small interface of rows.

The metadata node applies them to its store. A mount that holds a delegation applies the same ones
to the rows that it has cached, and so gets the result that the cluster will get later.
"""
