"""What every call passes through: authentication, admission and auditing."""
