"""Uses the bucket named in the first argument through pyarrow, which is built on the C++ SDK."""

import os
import sys

import pyarrow as pa
import pyarrow.dataset as ds
import pyarrow.parquet as pq
from pyarrow import fs

bucket = sys.argv[1]
s3 = fs.S3FileSystem(endpoint_override=os.environ["AWS_ENDPOINT_URL"])
table = pa.table({"number": range(30_000), "rest": [number % 3 for number in range(30_000)]})
layout = {"filesystem": s3, "format": "parquet"}
ds.write_dataset(
    table, f"{bucket}/table", partitioning=["rest"], partitioning_flavor="hive", **layout
)
found = s3.get_file_info(fs.FileSelector(f"{bucket}/table"))
assert [(it.base_name, it.type) for it in found] == [
    (f"rest={rest}", fs.FileType.Directory) for rest in range(3)
]

dataset = ds.dataset(f"{bucket}/table", partitioning="hive", **layout)
selected = dataset.to_table(["number"], filter=ds.field("rest") == 1).sort_by("number")
pq.write_table(selected, f"{bucket}/draft.parquet", filesystem=s3)
s3.move(f"{bucket}/draft.parquet", f"{bucket}/kept.parquet")
s3.delete_dir(f"{bucket}/table")
