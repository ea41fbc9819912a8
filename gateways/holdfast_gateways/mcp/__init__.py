"""`holdfast mcp`: one volume as the tools of a Model Context Protocol server."""
