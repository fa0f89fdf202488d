"""Writes a million noisy 16 x 16 images of ten classes, as DIRECTORY/CLASS/SHARD/N.raw.

The shards of a class are hard links to 20 different ones, so the files take about 1 GB.
"""

import os
import sys
from pathlib import Path

import numpy as np

CLASSES, SHARDS, DISTINCT_SHARDS, IMAGES_PER_SHARD = 10, 100, 20, 1000

random = np.random.default_rng(0)
for label in range(CLASSES):
    pattern = np.kron(random.normal(128, 12, (4, 4)), np.ones((4, 4)))
    for shard in range(SHARDS):
        directory = Path(sys.argv[1], str(label), f"{shard:02}")
        directory.mkdir(parents=True)
        original = directory.with_name(f"{shard % DISTINCT_SHARDS:02}")
        for n in range(IMAGES_PER_SHARD):
            if shard < DISTINCT_SHARDS:
                image = random.normal(pattern, 60).clip(0, 255).astype(np.uint8)
                (directory / f"{n}.raw").write_bytes(image.tobytes())
            else:
                os.link(f"{original}/{n}.raw", f"{directory}/{n}.raw")
