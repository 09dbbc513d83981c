"""Authentication: API tokens, sessions, passkeys, single sign-on and node sign-in."""
