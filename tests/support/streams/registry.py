"""A schema registry on loopback with the part of Confluent's API that serializers use."""

import json
import re
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from urllib.parse import unquote, urlsplit

import pyarrow as pa
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

from holdfast_gateways.tables.topics import marks
from holdfast_gateways.tables.topics.registry import AllowedRegistries, registry_of

_SERIAL = count()
CONTEXT = SerializationContext("events", MessageField.VALUE)
_NO_SUBJECT_LOOKUP = {"subject.name.strategy": lambda context, name: "events-value"}


class SchemaRegistry(ThreadingHTTPServer):
    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        # The path keeps a cache from mistaking it for an earlier server on the same port.
        self.url = f"http://127.0.0.1:{self.server_port}/{next(_SERIAL)}"
        self.schemas, self.subjects = [], {}
        self.requests = []
        """The path and the Authorization header of each GET."""
        self.failure = None
        """The status and body with which it responds to every GET, if any."""

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=(0.01,)).start()
        return self

    def __exit__(self, *error):
        self.shutdown()
        self.server_close()

    def add(self, schema, subject="events-value", **more):
        """Registers a schema, and returns the frame of its values."""
        text = schema if isinstance(schema, str) else json.dumps(schema)
        self.schemas.append({"schema": text, **more})
        self.subjects.setdefault(subject, []).append(self.schemas[-1])
        return len(self.schemas).to_bytes(5)

    def serializer(self, schema, kind=AvroSerializer):
        """Returns Confluent's own serializer, which registers the schema."""
        client = SchemaRegistryClient({"url": self.url})
        made = kind(
            schema_registry_client=client, schema_str=json.dumps(schema), conf=_NO_SUBJECT_LOOKUP
        )
        return lambda value: made(value, CONTEXT)

    def client(self, tenant="acme"):
        return registry_of(self.url, AllowedRegistries([self.url]).access(tenant, self.url))


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        frame = self.server.add(**body)
        self._respond(200, {"id": int.from_bytes(frame), **body})

    def do_GET(self):
        server, path = self.server, urlsplit(self.path).path
        server.requests.append((path, self.headers["Authorization"]))
        try:
            if server.failure:
                self._respond(*server.failure)
            elif match := re.search(r"/subjects/([^/]+)/versions/(\d+)$", path):
                self._respond(200, server.subjects[unquote(match[1])][int(match[2]) - 1])
            else:
                self._respond(200, server.schemas[int(path.partition("/schemas/ids/")[2]) - 1])
        except LookupError:
            self._respond(404, {"error_code": 40403, "message": "Schema not found"})

    def _respond(self, status, document):
        body = json.dumps(document).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Location", f"{self.server.url}/moved")
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *arguments):
        pass


def records_of(values, keys=None, errors=None):
    """Returns the columns of records that decoding reads."""
    nulls = [None] * len(values)
    columns = {
        marks.KEY: pa.array(keys or nulls, pa.binary()),
        marks.VALUE: pa.array(values, pa.binary()),
        marks.ERROR: pa.array(errors or nulls, pa.string()),
    }
    return pa.table(columns)


def record(name, /, **fields):
    """Returns the Avro schema of a record."""
    fields = [{"name": name, "type": kind} for name, kind in fields.items()]
    return {"type": "record", "name": name, "fields": fields}


def types_of(result):
    """Returns the type of each top-level field in the result of `decoded`, without field ids."""
    fields = (field for kind in result.types for field in kind.fields)
    return {it.name: re.sub(r"\d+: | optional", "", str(it.field_type)) for it in fields}
