"""The addresses at which clients reach the cluster, with a snippet for each kind of client.

A snippet reads its key from the variables that `holdfast env` sets, so it holds no secret.
"""

from __future__ import annotations

import json
import shlex
from dataclasses import dataclass

from holdfast_gateways.console.api.call import Call
from holdfast_kvstore.settings.addresses import is_loopback, split_address, split_addresses

_CA = "ca.pem"
_ID, _SECRET, _TOKEN = (
    f'os.environ["HOLDFAST_{name}"]' for name in ("ACCESS_KEY_ID", "SECRET_ACCESS_KEY", "API_KEY")
)


@dataclass(frozen=True, slots=True)
class _Target:
    """The gateway or cluster that a snippet connects to. Snippets must quote these strings."""

    address: str
    tls: bool
    tenant: str
    volume: str
    prefix: str

    @property
    def url(self) -> str:
        return f"{'https' if self.tls else 'http'}://{self.address}"

    def if_tls(self, text: str) -> str:
        return text if self.tls else ""


def _boto3(to: _Target, service: str, call: str) -> str:
    verify = to.if_tls(f'\n    verify="{_CA}",')
    return f"""import os
import boto3

client = boto3.client(
    "{service}",
    endpoint_url={json.dumps(to.url)},
    region_name="us-east-1",
    aws_access_key_id={_ID},
    aws_secret_access_key={_SECRET},{verify}
)
print(client.{call})"""


def _s3(to: _Target) -> str:
    where = f"Bucket={json.dumps(to.volume)}, Prefix={json.dumps(to.prefix, ensure_ascii=False)}"
    return _boto3(to, "s3", f'list_objects_v2({where}).get("Contents")')


def _vectors(to: _Target) -> str:
    return _boto3(to, "s3vectors", 'list_vector_buckets()["vectorBuckets"]')


def _kafka(to: _Target) -> str:
    verify = to.if_tls(f'\n    "ssl.ca.location": "{_CA}",')
    return f"""import os
from confluent_kafka import Producer

producer = Producer({{
    "bootstrap.servers": {json.dumps(to.address)},
    "security.protocol": "{"SASL_SSL" if to.tls else "SASL_PLAINTEXT"}",
    "sasl.mechanism": "PLAIN",
    "sasl.username": {_ID},
    "sasl.password": {_SECRET},{verify}
}})
print(producer.list_topics(timeout=30).topics)"""


def _iceberg(to: _Target) -> str:
    trust = to.if_tls(f'\nos.environ["SSL_CERT_FILE"] = "{_CA}"  # For pyarrow, before its import.')
    verify = to.if_tls(f'\n    ssl={{"cabundle": "{_CA}"}},')
    levels = tuple(to.prefix.removesuffix("/").split("/"))
    return f"""import os{trust}
from pyiceberg.catalog import load_catalog

catalog = load_catalog(
    uri={json.dumps(to.url)},
    warehouse={json.dumps(to.volume)},
    token={_TOKEN},{verify}
)
print(catalog.{f"list_tables({levels!r})" if to.prefix else "list_namespaces()"})"""


def _sql(to: _Target) -> str:
    url = f"grpc{to.if_tls('+tls')}://{to.address}"
    verify = to.if_tls(
        f'\n    "adbc.flight.sql.client_option.tls_root_certs": open("{_CA}").read(),'
    )
    return f"""import os
from adbc_driver_flightsql import dbapi

options = {{
    "username": {_ID},
    "password": {_SECRET},{verify}
}}
with dbapi.connect({json.dumps(url)}, options, autocommit=True) as db, db.cursor() as cursor:
    print(cursor.execute("SHOW TABLES").fetchall())"""


def _grpc(to: _Target) -> str:
    trust = f"-cacert {_CA}" if to.tls else "-plaintext"
    return f"""grpcurl {trust} -H "authorization: Bearer $HOLDFAST_API_KEY" \\
    {shlex.quote(to.address)} holdfast.v1.Storage/ListVolumes"""


def _mount(to: _Target) -> str:
    return f"""mkdir -p mnt
holdfast mount {shlex.quote(f"holdfast://{to.volume}/{to.prefix}".removesuffix("/"))} mnt \\
    --address {shlex.quote(to.address)}{to.if_tls(f" --ca-cert {_CA}")} \\
    --tenant {shlex.quote(to.tenant)} --key env:HOLDFAST_API_KEY"""


def _vllm(to: _Target) -> str:
    cluster = {"address": to.address, "tenant": to.tenant, "key": "env:HOLDFAST_API_KEY"}
    config = {
        "kv_connector": "HoldfastConnector",
        "kv_connector_module_path": "holdfast.engines.vllm",
        "kv_role": "kv_both",
        "kv_load_failure_policy": "recompute",
        "kv_connector_extra_config": cluster | ({"ca_file": _CA} if to.tls else {}),
    }
    return f"vllm serve MODEL --kv-transfer-config {shlex.quote(json.dumps(config, indent=2))}"


_CLIENTS = (
    ("S3", "s3", _s3),
    ("Kafka", "kafka", _kafka),
    ("Iceberg", "iceberg", _iceberg),
    ("SQL", "sql", _sql),
    ("Vectors", "vectors", _vectors),
    ("gRPC", "grpc", _grpc),
    ("Mount", "", _mount),
    ("vLLM", "", _vllm),
)
"""For each kind of client: its title, its gateway and its snippet. A client without a gateway
connects to the metadata nodes."""


def list_all(call: Call) -> object:
    """Returns a snippet for each kind of client. A volume that does not exist is ignored."""
    cluster, upstream, wanted = call.cluster, call.upstream, call.arguments.text("volume")
    volumes = [it.name for it in cluster.describe_volumes()]
    volume = wanted if wanted in volumes else next(iter(volumes), "VOLUME")
    prefixes = cluster.volume(volume).permitted_prefixes("list") if volumes else ()
    prefix = min(prefixes, key=lambda it: not it.endswith("/"), default="")  # Prefers a folder.
    clients = []
    for title, gateway, snippet in _CLIENTS:
        found = [(upstream.address, upstream.tls is not None)]
        if gateway:
            found = [(it.address, it.tls) for it in cluster.gateways(gateway)]
        found.sort(key=lambda it: (_is_local(it[0]), it))
        client: dict[str, object] = {"title": title, "gateway": gateway, "addresses": found}
        if found:
            target = _Target(*found[0], cluster.tenant, volume, prefix)
            client |= {"snippet": snippet(target), "is_local": _is_local(target.address)}
        clients.append(client)
    return {"clients": clients, "volumes": volumes, "volume": volume}


def _is_local(addresses: str) -> bool:
    return all(is_loopback(split_address(it)[0]) for it in split_addresses(addresses))
