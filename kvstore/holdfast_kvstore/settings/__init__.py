"""Reading and checking configuration files and their values."""
