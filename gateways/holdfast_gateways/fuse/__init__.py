"""The mounted file system: a FUSE server over `Volume.posix`."""
