"""Starts processes in milliseconds, by forking a server that has already imported their code.

The fork server of `multiprocessing` does not suit a library. It belongs to the application, runs
the application's main module again in every child, and cannot be shared with those children.
"""
