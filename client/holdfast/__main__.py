"""`python -m holdfast`: the command line."""

from holdfast_cli import main

main()
