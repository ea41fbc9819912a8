"""Encodes and decodes by the definitions in Kafka's own jar, independently of kio and the gateway.

A message is a dict with Kafka's field names. Fields that its version lacks are ignored.
"""

import io
import json
import re
import struct
import zipfile

_NUMBERS = {"bool": "?", "int8": "b", "int16": "h", "int32": "i", "int64": "q", "uuid": "16s"}
_UNKNOWN_TAG = b"\x01\x63\x02??"
"""Ends every flexible structure of a request. A broker must skip it."""


def _has(versions, version):
    first, _, last = versions.replace("none", "1-0").replace("+", "-99").partition("-")
    return int(first) <= version <= int(last or first)


class Messages:
    def __init__(self, jars):
        (path,) = jars.glob("kafka-clients-*.jar")
        with zipfile.ZipFile(path) as jar:
            names = [it for it in jar.namelist() if re.search(r"(Request|Response)\.json$", it)]
            texts = [re.sub(r"(?m)^\s*//.*", "", jar.read(it).decode()) for it in names]
        self._definitions = {it["name"]: it for it in map(json.loads, texts)}

    def serves(self, api, version):
        return _has(self._definitions[f"{api}Request"]["validVersions"], version)

    def encode(self, api, version, values):
        definition = self._definitions[f"{api}Request"]
        is_flexible = _has(definition["flexibleVersions"], version)
        head = struct.pack(">hhih6s", definition["apiKey"], version, 7, 6, b"script")
        body = _Coder(version, is_flexible).structure(definition["fields"], values)
        data = head + _UNKNOWN_TAG * is_flexible + body
        return len(data).to_bytes(4) + data

    def decode(self, api, version, data):
        definition, stream = self._definitions[f"{api}Response"], io.BytesIO(data)
        assert stream.read(4) == (7).to_bytes(4)
        coder = _Coder(version, _has(definition["flexibleVersions"], version))
        if api != "ApiVersions":
            coder.skip_tags(stream)
        values = coder.read_structure(definition["fields"], stream)
        assert not stream.read()
        return values


class _Coder:
    def __init__(self, version, is_flexible):
        self._version, self._is_flexible = version, is_flexible

    def _present(self, fields):
        return [it for it in fields if _has(it["versions"], self._version) and "tag" not in it]

    def structure(self, fields, values):
        encoded = (
            self._value(it, it["type"], values.get(it["name"], _default(it)))
            for it in self._present(fields)
        )
        return b"".join(encoded) + _UNKNOWN_TAG * self._is_flexible

    def _value(self, field, kind, value):
        if kind in _NUMBERS:
            return struct.pack(f">{_NUMBERS[kind]}", value)
        if kind.startswith("[]"):
            items = (self._value(field, kind[2:], it) for it in value or ())
            return self._length("i", value) + b"".join(items)
        if "fields" in field:
            return self.structure(field["fields"], value)
        data = value.encode() if isinstance(value, str) else value
        return self._length("h" if kind == "string" else "i", data) + (data or b"")

    def _length(self, code, value):
        length = -1 if value is None else len(value)
        if not self._is_flexible:
            return struct.pack(f">{code}", length)
        groups = [length + 1 >> it & 0x7F for it in range(0, (length + 1).bit_length() or 1, 7)]
        return bytes([*(it | 0x80 for it in groups[:-1]), groups[-1]])

    def read_structure(self, fields, stream):
        values = {}
        for it in self._present(fields):
            value = values[it["name"]] = self._read(it, it["type"], stream)
            assert value is not None or _has(it.get("nullableVersions", "none"), self._version), it
        self.skip_tags(stream)
        return values

    def _read(self, field, kind, stream):
        if kind in _NUMBERS:
            return _number(_NUMBERS[kind], stream)
        if "fields" in field and not kind.startswith("[]"):
            return self.read_structure(field["fields"], stream)
        code = "h" if kind == "string" else "i"
        if (length := _varint(stream) - 1 if self._is_flexible else _number(code, stream)) < 0:
            return None
        if kind.startswith("[]"):
            return [self._read(field, kind[2:], stream) for _ in range(length)]
        return stream.read(length).decode() if kind == "string" else stream.read(length)

    def skip_tags(self, stream):
        for _ in range(_varint(stream) if self._is_flexible else 0):
            _varint(stream)
            stream.read(_varint(stream))


def _default(field):
    kind, default = field["type"], str(field.get("default", ""))
    if default == "null":
        return None
    if kind.startswith("int"):
        return int(default or "0", 0)
    return default == "true" if kind == "bool" else b""


def _number(code, stream):
    return struct.unpack(f">{code}", stream.read(struct.calcsize(f">{code}")))[0]


def _varint(stream):
    (byte,) = stream.read(1)
    return byte if byte < 0x80 else byte & 0x7F | _varint(stream) << 7
