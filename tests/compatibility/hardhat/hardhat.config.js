// Blocks of the same second are allowed, as the tests seal many: the chain's clock would run ahead.
module.exports = {
  networks: { hardhat: { allowBlocksWithSameTimestamp: true, mining: { mempool: { order: "fifo" } } } },
};
