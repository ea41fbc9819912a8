"""Commands on backups and on recovery mode."""
