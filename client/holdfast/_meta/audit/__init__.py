"""Reading and verifying the audit log, and stating for whom a call is made."""
