"""All that a member knows of earlier releases: their folders, their rules, and the migration."""
