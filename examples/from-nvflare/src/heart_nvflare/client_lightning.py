"""A Lightning module with NVFlare's `flare.patch`."""

import nvflare.client.lightning as flare
import torch
from model import Net, load_batches, parse_args
from pytorch_lightning import LightningModule, Trainer


class LitNet(LightningModule):
    """`Net` with its training step."""

    def __init__(self, lr: float) -> None:
        super().__init__()
        self.model, self.lr = Net(), lr

    def training_step(self, batch: list[torch.Tensor]) -> torch.Tensor:
        """Return the cross-entropy."""
        features, labels = batch
        return torch.nn.functional.cross_entropy(self.model(features), labels)

    def configure_optimizers(self) -> torch.optim.Optimizer:
        """Return AdamW."""
        return torch.optim.AdamW(self.parameters(), self.lr)


if __name__ == "__main__":
    args = parse_args()
    net, trainer = LitNet(args.lr), Trainer(max_epochs=1)
    flare.patch(trainer)
    while flare.is_running():
        trainer.fit(net, load_batches(args))
