"""Reads a Parquet table with one task per file.

Usage: locality.py TABLE_URI
Prints, as JSON, the file that each task read. Spark's event log says where the tasks ran.
"""

import json
import sys

from pyspark.sql import SparkSession

spark = SparkSession.builder.config("spark.sql.files.openCostInBytes", "1g").getOrCreate()
# With a given schema, the scan is the application's only stage.
rows = spark.read.schema("amount long").parquet(sys.argv[1])
files = rows.selectExpr("spark_partition_id()", "input_file_name()").collect()
print(json.dumps(dict(files)))
