"""The replicated state: tables, typed reads and writes, and client sessions."""
