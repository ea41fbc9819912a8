"""Access keys, their rules, and the roles that exchange OIDC tokens for keys."""
