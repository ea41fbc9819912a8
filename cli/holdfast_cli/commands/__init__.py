"""One module for each `holdfast` command or command group."""
