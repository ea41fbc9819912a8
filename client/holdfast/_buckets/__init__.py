"""Other object stores. Only commands and jobs use them, and opening one needs the extra."""
