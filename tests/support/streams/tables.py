"""A topic and its table."""

import json
import time

from pyiceberg import types as t

import holdfast
from holdfast.local_cluster.waiting import wait_for
from holdfast_gateways.tables import Warehouse
from holdfast_gateways.tables.topics.writer import write_table
from tests.support.streams.events import values_of

WAIT_S = 90


class TopicTable:
    """The topic and the volume have the same name, and the table is `db.events`."""

    def __init__(self, cluster, name, **settings):
        self.cluster, self.warehouse = cluster, Warehouse(cluster.volume(name, create=True))
        self.name = f"{name}.db.events"
        settings = {"table": self.name, "table_interval_ms": 100} | settings
        self.topic = cluster.topic(name, create=True, **settings)

    def produce(self, *values, partition=0):
        """Dictionaries are sent as JSON."""
        values = [json.dumps(it) if isinstance(it, dict) else it for it in values]
        self.topic.produce_many(holdfast.Record(it, partition=partition) for it in values)

    def progress(self):
        return self.topic.describe().table_progress

    def write(self, memory_bytes=2 << 30, reparse_at_ms=0, registry=None):
        """Runs one pass, as a gateway's worker does."""
        claim = self.topic.name, self.progress().access_key, 0, reparse_at_ms, registry
        return write_table(memory_bytes, self.cluster, claim)

    def declare(self, schema, **options):
        self.warehouse.create_namespace("db")
        return self.warehouse.create_table("db.events", schema, **options)

    def load(self):
        return self.warehouse.load_table("db.events")

    def rows(self):
        """Returns the rows as pyiceberg reads them, by partition and offset."""
        rows = self.load().scan().to_arrow().to_pylist()
        return sorted(rows, key=lambda it: (it["_record_partition"], it["_record_offset"]))

    def fields(self):
        """Returns the columns of each row that come from its value and are not null."""
        return [
            {name: it for name, it in row.items() if it is not None and "_record_" not in name}
            for row in self.rows()
        ]

    def values(self):
        """Returns the JSON value that each row stands for, as `events.comparable` has it."""
        return values_of(self.load(), self.rows())

    def types(self):
        """Returns the types of the columns that come from values, without ids."""
        table = self.load()
        json_ids = table.properties.get("holdfast.json-fields", "").split(",")

        def text(field):
            kind = field.field_type
            if isinstance(kind, t.StructType):
                return {it.name: text(it) for it in kind.fields}
            if isinstance(kind, t.ListType):
                return [text(kind.element_field)]
            if isinstance(kind, t.MapType):
                return "map", text(kind.value_field)
            return "json" if str(field.field_id) in json_ids else str(kind)

        return {it.name: text(it) for it in table.schema().fields if "_record_" not in it.name}

    def reparse(self):
        """Runs the passes of a request to parse error rows again. Returns the last outcome."""
        request_ms = time.time_ns()
        outcomes = (self.write(reparse_at_ms=request_ms) for _ in range(20))
        return next(it for it in outcomes if "reparsed_at_ms" in it)

    def catch_up(self):
        wait_for("the table", lambda: not self.progress().lag_records, WAIT_S)

    def problem(self):
        wait_for("a problem", lambda: self.progress().problem, WAIT_S)
        return self.progress().problem
