"""A volume's files with the semantics of POSIX, for a mounted file system."""
