"""Writes statistics for each sensor."""

import sys

import pandas as pd

source, target = sys.argv[1:]
pd.read_parquet(source).groupby("sensor")["reading"].agg(["count", "sum", "max"]).to_csv(target)
