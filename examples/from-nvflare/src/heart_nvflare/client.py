"""A plain PyTorch loop with NVFlare's Client API."""

import nvflare.client as flare
import torch
from model import Net, load_batches, parse_args
from nvflare.client.tracking import SummaryWriter

if __name__ == "__main__":
    args = parse_args()
    net, batches = Net(), load_batches(args)
    flare.init()
    writer = SummaryWriter()
    while flare.is_running():
        received = flare.receive()
        net.load_state_dict(received.params)
        optimizer = torch.optim.AdamW(net.parameters(), args.lr)
        for features, labels in batches:
            optimizer.zero_grad()
            loss = torch.nn.functional.cross_entropy(net(features), labels)
            loss.backward()
            optimizer.step()
        writer.add_scalar("loss", loss.item(), received.current_round)
        flare.send(flare.FLModel(params=net.state_dict(), meta={"NUM_STEPS_CURRENT_ROUND": args.steps}))
