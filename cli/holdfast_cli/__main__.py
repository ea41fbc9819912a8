"""`python -m holdfast_cli`."""

from holdfast_cli import main

main()
