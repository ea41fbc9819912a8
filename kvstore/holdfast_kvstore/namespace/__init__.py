"""The logic of file operations, written against a small interface of key-value rows.

The metadata node runs it on its store. A mount that holds a delegation (a subtree lease that lets
it defer changes) runs it on cached rows, and so gets the result that the cluster will get later.
"""
