"""The web console: static files, and a JSON API that acts with each user's own credential."""
