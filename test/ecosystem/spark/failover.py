"""Writes and reads partitioned Parquet, and has the leader killed in the middle of each job.

Usage: failover.py KILL_URL TABLE_URI...
Prints, as JSON, each table's rows of [part, count, sum of ids].
"""

import json
import sys
from urllib.request import ProxyHandler, build_opener

from pyspark.sql import SparkSession
from pyspark.sql import functions as F

kill_url, *tables = sys.argv[1:]
spark = SparkSession.builder.getOrCreate()


@F.udf("long")
def kill_halfway(row_id):
    # The task resumes as soon as the leader is dead, so its next requests meet the election.
    if row_id == 30_000:
        build_opener(ProxyHandler({})).open(kill_url).close()
    return row_id


def write_and_read(table):
    # The overwrite must remove this partition.
    spark.sql("SELECT 1L AS id, 9 AS part").write.partitionBy("part").parquet(table)
    rows = spark.range(60_000, numPartitions=4)
    rows = rows.select(kill_halfway("id").alias("id"), (rows.id % 3).alias("part"))
    rows.write.mode("overwrite").partitionBy("part").parquet(table)
    parts = spark.read.parquet(table).groupBy("part")
    return sorted(parts.agg(F.count("id"), F.sum(kill_halfway("id"))).collect())


print(json.dumps([write_and_read(table) for table in tables]))
