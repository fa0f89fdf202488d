"""Trains a small network on a sample of the images: train.py IMAGES MODEL METRICS RATE."""

import json
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import torch
from torch import nn

TRAINING_S, BATCH_SIZE, SHARDS_PER_CLASS, IMAGES_PER_SHARD = 15, 32, 10, 50

images_path, model_path, metrics_path = map(Path, sys.argv[1:4])
rate = float(sys.argv[4])
device = "cuda" if torch.cuda.is_available() else "cpu"


def load(shards):
    """Returns the first images of these shards of each class, and their labels."""
    paths = [
        shard / f"{n}.raw"
        for label in sorted(images_path.iterdir())
        for shard in sorted(label.iterdir())[shards]
        for n in range(IMAGES_PER_SHARD)
    ]
    with ThreadPoolExecutor(8) as pool:
        pixels = bytearray().join(pool.map(Path.read_bytes, paths))
    images = torch.frombuffer(pixels, dtype=torch.uint8).view(-1, 1, 16, 16)
    labels = torch.tensor([int(path.parts[-3]) for path in paths])
    return ((images - 128.0) / 64).to(device), labels.to(device)


images, labels = load(slice(SHARDS_PER_CLASS))
test_images, test_labels = load(slice(SHARDS_PER_CLASS, SHARDS_PER_CLASS + 2))
print(f"read {len(images) + len(test_images)} files")

model = nn.Sequential(
    *(nn.Conv2d(1, 16, 3, padding=1), nn.ReLU(), nn.AvgPool2d(2)),
    *(nn.Conv2d(16, 32, 3, padding=1), nn.ReLU(), nn.AvgPool2d(2)),
    *(nn.Flatten(), nn.Linear(32 * 4 * 4, 10)),
).to(device)
optimizer = torch.optim.SGD(model.parameters(), lr=rate)

checkpoint = Path(os.environ["WEIR_CHECKPOINT_DIR"], "last.pt")
epoch, spent_s = 0, 0.0
if checkpoint.exists():
    state = torch.load(checkpoint)
    model.load_state_dict(state["model"])
    optimizer.load_state_dict(state["optimizer"])
    epoch, spent_s = state["epoch"], state["spent_s"]
    print(f"resuming after epoch {epoch}")

while spent_s < TRAINING_S:
    epoch, began_s = epoch + 1, time.monotonic()
    for batch in torch.randperm(len(images)).split(BATCH_SIZE):
        loss = nn.functional.cross_entropy(model(images[batch]), labels[batch])
        if not loss.isfinite():
            report = {"epoch": epoch, "rate": rate, "batch": batch.tolist()}
            Path("diverged.json").write_text(json.dumps(report))
            sys.exit("the loss is not finite")
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
    print(f"epoch {epoch}: loss {loss:.3f}")
    spent_s += time.monotonic() - began_s
    state = {"model": model.state_dict(), "optimizer": optimizer.state_dict()}
    torch.save(state | {"epoch": epoch, "spent_s": spent_s}, checkpoint.with_suffix(".tmp"))
    checkpoint.with_suffix(".tmp").replace(checkpoint)

with torch.no_grad():
    accuracy = (model(test_images).argmax(1) == test_labels).float().mean().item()
torch.save(model.state_dict(), model_path)
metrics_path.write_text(json.dumps({"accuracy": round(accuracy, 4)}))
