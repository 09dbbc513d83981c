"""The stored credentials and the audit log of the hub's, the nodes' and the hospitals' APIs."""
