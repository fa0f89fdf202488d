"""Joins zarr stores into a Parquet data set that is partitioned by sensor."""

import sys

import pyarrow as pa
import pyarrow.dataset
import zarr

*sources, target = sys.argv[1:]
groups = [zarr.open_group(source, mode="r") for source in sources]
tables = [pa.table({name: group[name][:] for name in ("sensor", "reading")}) for group in groups]
pyarrow.dataset.write_dataset(
    pa.concat_tables(tables),
    target,
    format="parquet",
    partitioning=["sensor"],
    partitioning_flavor="hive",
    use_threads=False,
)
