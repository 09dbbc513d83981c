"""The EVM chain: calls and ports, JSON-RPC behind them, and signatures of wallets."""
