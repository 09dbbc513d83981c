"""Member nodes, and what their networks report: policies, site status and consent withdrawals."""
