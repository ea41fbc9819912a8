"""Eight processes of one host that need the same bytes, behind a limited link."""
