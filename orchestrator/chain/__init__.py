"""The EVM chain: calls and ports, web3 behind them, and signatures of wallets."""
