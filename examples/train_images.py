"""Trains a PyTorch classifier on small images that a DataLoader reads through Weir."""

import io

import numpy as np
import torch
from PIL import Image
from torch import nn
from torch.utils.data import DataLoader, RandomSampler

import weir
from weir.torch import FileDataset, PrefetchSampler

ROOT = "/examples/images"
CLASSES = ["horizontal", "vertical"]
SIDE = 16
BATCH = 32


def stripes(rng, label):
    """Returns a noisy grey image with stripes of a random period and phase."""
    wave = np.sin(np.arange(SIDE) * rng.uniform(1, 2) + rng.uniform(0, 2 * np.pi))
    pixels = (128 + 60 * wave + rng.normal(0, 30, (SIDE, SIDE))).clip(0, 255).astype(np.uint8)
    return pixels if CLASSES[label] == "vertical" else pixels.T


def create_data(fs):
    """Writes one PNG per training image, and one file of raw pixels per class for testing."""
    rng = np.random.default_rng(0)
    for label, name in enumerate(CLASSES):
        for index in range(96):
            with fs.open(f"{ROOT}/train/{name}/{index}.png", "wb") as file:
                Image.fromarray(stripes(rng, label)).save(file, "PNG")
        pixels = np.stack([stripes(rng, label) for _ in range(100)])
        fs.pipe_file(f"{ROOT}/test/{name}.raw", pixels.tobytes())


class Images(FileDataset):
    """Each of the loader's processes reads a whole batch with one request."""

    def decode(self, data, index):
        image = Image.open(io.BytesIO(data))
        return np.array(image), CLASSES.index(self.paths[index].split("/")[-2])


def predict(model, pixels, device):
    return model(pixels.to(device, non_blocking=True).unsqueeze(1) / 128 - 1)


def train(fs, model, device):
    images = Images(fs.glob(f"{ROOT}/train/*/*.png"))
    # Weir caches the files that the sampler will choose next, so the data need not fit the cache.
    sampler = PrefetchSampler(RandomSampler(images), images.paths)
    loader = DataLoader(images, BATCH, sampler=sampler, num_workers=2, pin_memory=device == "cuda")
    optimizer = torch.optim.Adam(model.parameters(), lr=0.05)
    for epoch in range(1, 5):
        for pixels, labels in loader:
            loss = nn.functional.cross_entropy(predict(model, pixels, device), labels.to(device))
            optimizer.zero_grad()
            loss.backward()
            optimizer.step()
        print(f"epoch {epoch}: loss {loss.item():.3f}")


@torch.no_grad()
def evaluate(fs, model, device):
    """Reads every batch into the same tensor. With a GPU, that tensor is in pinned memory."""
    buffer = torch.zeros((BATCH, SIDE, SIDE), dtype=torch.uint8, pin_memory=device == "cuda")
    correct = total = 0
    for label, name in enumerate(CLASSES):
        with fs.open(f"{ROOT}/test/{name}.raw") as file:
            while count := file.readinto(buffer.numpy()) // SIDE**2:
                # item() waits for the GPU, so the buffer is free for the next read.
                correct += (predict(model, buffer[:count], device).argmax(1) == label).sum().item()
                total += count
    print(f"correct: {correct} of {total}")


def main():
    fs = weir.WeirFileSystem()
    create_data(fs)
    torch.manual_seed(0)
    device = "cuda" if torch.cuda.is_available() else "cpu"
    layers = nn.Conv2d(1, 8, 3), nn.ReLU(), nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(8, 2)
    model = nn.Sequential(*layers).to(device)
    train(fs, model, device)
    # The checkpoint appears atomically when the file is closed.
    with fs.open(f"{ROOT}/model.pt", "wb") as file:
        torch.save(model.state_dict(), file)
    with fs.open(f"{ROOT}/model.pt") as file:
        model.load_state_dict(torch.load(file))
    evaluate(fs, model, device)


if __name__ == "__main__":
    main()
