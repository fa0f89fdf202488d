"""Writes or loads a safetensors file with the tensors of a Llama model.

  load-model.py write PATH MIB    prints the file's checksum
  load-model.py PATTERN PATH      prints the seconds and, except for `sequential`, the checksum

`sequential` reads the file with read(2). The other patterns map it in four processes:
`replicas` each copy all tensors in name order, `tensors` each copy every fourth, and `slices` each
copy a quarter of the rows of every tensor, in the order of the model's modules.
"""

import multiprocessing
import sys
import time

import numpy as np
from safetensors import safe_open
from safetensors.numpy import save_file

PROCESSES, LAYERS, WIDTH = 4, 12, 1024
ATTENTION = {f"self_attn.{name}_proj": 4 for name in "qkvo"}
MLP = {f"mlp.{name}_proj": 11 for name in ("gate", "up", "down")}
LAYER = {**ATTENTION, **MLP, "input_layernorm": 0, "post_attention_layernorm": 0}
# Relative sizes, in module order. Norms are float32, which puts them at the start of the file.
SIZES = {
    "model.embed_tokens.weight": 32,
    **{
        f"model.layers.{n}.{name}.weight": size
        for n in range(LAYERS)
        for name, size in LAYER.items()
    },
    "lm_head.weight": 32,
}


def checksum(tensor):
    """Samples each row, so that checking takes little of the measured time."""
    return int(tensor.view(np.uint16)[:, 0].sum(dtype=np.uint64))


def write(path, mib):
    rows = (mib << 20) // (2 * WIDTH * sum(SIZES.values()))
    random = np.random.default_rng(1)
    tensors = {
        name: random.integers(1 << 16, size=(size * rows, WIDTH), dtype=np.uint16).view(np.float16)
        if size
        else random.random((PROCESSES, WIDTH), np.float32)
        for name, size in SIZES.items()
    }
    save_file(tensors, path)
    return sum(map(checksum, tensors.values()))


def load(pattern, path, rank):
    with safe_open(path, framework="np") as model:
        if pattern != "slices":
            names = model.keys()[rank::PROCESSES] if pattern == "tensors" else model.keys()
            return sum(checksum(model.get_tensor(name)) for name in names)
        total = 0
        for tensor in map(model.get_slice, SIZES):
            rows = tensor.get_shape()[0]
            total += checksum(tensor[rank * rows // PROCESSES : (rank + 1) * rows // PROCESSES])
        return total


def main(pattern, path, mib=None):
    if pattern == "write":
        print(write(path, int(mib)))
    elif pattern == "sequential":
        buffer, began = bytearray(1 << 20), time.monotonic()
        with open(path, "rb", buffering=0) as file:
            while file.readinto(buffer):
                pass
        print(time.monotonic() - began)
    else:
        with multiprocessing.get_context("fork").Pool(PROCESSES) as pool:
            began = time.monotonic()
            total = sum(pool.starmap(load, [(pattern, path, rank) for rank in range(PROCESSES)], 1))
            print(time.monotonic() - began, total // PROCESSES if pattern == "replicas" else total)


if __name__ == "__main__":
    main(*sys.argv[1:])
