"""The replicated state machine and its operations, one file for each concern.

A file declares each handler and its level with `operation.declare`, and `registry` lists the file.
A handler validates first and writes afterwards: a `HoldfastError` that it raises becomes the result
of the command and must leave the state unchanged. It uses neither the clock nor random numbers; the
leader puts such values into the command.
"""
