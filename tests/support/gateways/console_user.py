"""A user of the console's API."""

import http.client
import json
import time
from types import SimpleNamespace
from urllib.parse import urlencode

from holdfast_kvstore.security.bearer import ADMIN_TOKEN
from holdfast_kvstore.security.secret import load_secret


class User:
    """Makes the requests that the console's pages make."""

    def __init__(self, served, key=None):
        self.address = served.gateway_address("console")
        self.headers = {"Content-Type": "application/json"}
        if key is not None:
            response = self.send("POST", "/api/login", json.dumps({"key": key}))
            assert response.status == 200, response.body
            self.cookie = response.headers["Set-Cookie"]
            self.headers["Cookie"] = self.cookie.partition(";")[0]
            self.headers["X-Holdfast-CSRF"] = json.loads(response.body)["csrf_token"]

    def send(self, method, path, body=None, headers=None):
        sent = {name: it for name, it in (self.headers | (headers or {})).items() if it is not None}
        connection = http.client.HTTPConnection(self.address, timeout=120)
        try:
            connection.request(method, path, body, sent)
            response = connection.getresponse()
            return SimpleNamespace(
                status=response.status, headers=response.headers, body=response.read()
            )
        finally:
            connection.close()

    def __call__(self, route, status=200, headers=None, /, **values):
        method, name = route.split()
        query, body = (urlencode(values), None) if method == "GET" else ("", json.dumps(values))
        response = self.send(method, f"/api/{name}?{query}", body, headers)
        assert response.status == status, (route, response.body)
        return json.loads(response.body)


def admin_token(served, life_s=3600):
    return ADMIN_TOKEN.issue(load_secret(f"file:{served.secret_path}"), int(time.time()), life_s)
