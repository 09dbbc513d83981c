// Allow equal block timestamps: the tests mine many blocks, which would push the chain's clock ahead.
module.exports = {
  networks: { hardhat: { allowBlocksWithSameTimestamp: true, mining: { mempool: { order: "fifo" } } } },
};
