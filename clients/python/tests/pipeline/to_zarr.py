"""Joins the CSV files of a directory into a zarr store."""

import sys
from pathlib import Path

import numpy as np
import zarr

GAIN = 1

source, target = sys.argv[1:]
files = sorted(Path(source).glob("*.csv"))
rows = np.concatenate([np.loadtxt(file, dtype=int, delimiter=",", skiprows=1) for file in files])
group = zarr.open_group(target, mode="w")
group.create_array("sensor", data=rows[:, 0], chunks=(64,))
group.create_array("reading", data=rows[:, 1] * GAIN, chunks=(64,))
