"""An OIDC issuer on loopback, which signs any claims and signs everybody on as `alice`."""

import base64
import hashlib
import json
import secrets
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlencode, urlsplit

import jwt
from cryptography.hazmat.primitives.asymmetric import ec

DISCOVERY = "/.well-known/openid-configuration"
SUBJECT = "system:serviceaccount:agents:reader"
CLIENT_ID, CLIENT_SECRET = "console", "the-secret-of-the-console"


class MockIssuer(ThreadingHTTPServer):
    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.paths = []
        self.responses = {}
        """By path, a status, headers and body that replace the usual response."""
        self.id_claims = {}
        self.codes = {}
        self.issued = []
        self.document = {
            "issuer": self.url,
            "jwks_uri": f"{self.url}/keys",
            "authorization_endpoint": f"{self.url}/authorize",
            "token_endpoint": f"{self.url}/token",
        }
        self.rotate()
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def __exit__(self, *exc_info):
        self.shutdown()
        self.server_close()

    def rotate(self, algorithm="ES256", key=None):
        self.algorithm, self.key = algorithm, key or ec.generate_private_key(ec.SECP256R1())
        public = jwt.get_algorithm_by_name(algorithm).to_jwk(self.key.public_key(), as_dict=True)
        self.jwk = public | {"kid": secrets.token_hex(4)}

    def token(self, **claims):
        usual = {"iss": self.url, "aud": "holdfast", "sub": SUBJECT, "exp": int(time.time()) + 900}
        payload = {name: it for name, it in (usual | claims).items() if it is not None}
        data, header = json.dumps(payload).encode(), {"kid": self.jwk["kid"]}
        key = jwt.Key.load(self.key, self.algorithm)
        self.issued.append(jwt.PyJWS().encode(data, key, self.algorithm, header))
        return self.issued[-1]

    def authorize(self, url):
        """Returns the parameters with which a browser comes back from `url`."""
        query, code = dict(parse_qsl(urlsplit(url).query)), secrets.token_hex()
        assert (query["code_challenge_method"], query["client_id"]) == ("S256", CLIENT_ID)
        self.codes[code] = query
        return {"code": code, "state": query["state"]}


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        issuer, path = self.server, urlsplit(self.path).path
        issuer.paths.append(path)
        if path in issuer.responses:
            self._respond(*issuer.responses[path])
        elif path == "/authorize":
            back = issuer.authorize(self.path)
            target = issuer.codes[back["code"]]["redirect_uri"]
            self._respond(302, {"Location": f"{target}?{urlencode(back)}"}, {})
        else:
            self._respond(200, {}, issuer.document if path == DISCOVERY else {"keys": [issuer.jwk]})

    def do_POST(self):
        form = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        begun = self.server.codes.pop(form["code"], {})
        digest = hashlib.sha256(form["code_verifier"].encode()).digest()
        login = base64.b64encode(f"{CLIENT_ID}:{CLIENT_SECRET}".encode()).decode()
        if (
            begun.get("code_challenge") != base64.urlsafe_b64encode(digest).decode().rstrip("=")
            or begun["redirect_uri"] != form["redirect_uri"]
            or self.headers["Authorization"] != f"Basic {login}"
        ):
            return self._respond(400, {}, {"error": "invalid_grant"})
        claims = {"sub": "alice", "aud": CLIENT_ID, "nonce": begun["nonce"], "groups": ["a", "ml"]}
        token = self.server.token(**claims | self.server.id_claims)
        return self._respond(200, {}, {"id_token": token})

    def _respond(self, status, headers, value):
        body = json.dumps(value).encode()
        self.send_response(status)
        for name, text in (headers | {"Content-Length": len(body)}).items():
            self.send_header(name, text)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *arguments):
        pass
