"""Operations on files. `batch` applies the command, and other modules define its operations."""
