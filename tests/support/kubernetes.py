"""A real Kubernetes control plane on loopback. It has no kubelet, so its pods never run.

    with Kubernetes(tmp_path) as kubernetes:
        kubernetes.kubectl("create", "serviceaccount", "agent")
        token = kubernetes.kubectl("create", "token", "agent", "--audience=holdfast")

The API server authorizes with RBAC, and is an OIDC issuer at `url`. As in any cluster, its
discovery document and keys need a token, such as that of a service account.
"""

import json
import secrets
import ssl
import subprocess
import urllib.error
import urllib.request
from contextlib import ExitStack
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from holdfast.local_cluster.layout import free_ports
from holdfast.local_cluster.waiting import wait_for
from ops.programs import find

WAIT_S = 240
_API_SERVERS = {"1.33.4": "kube-apiserver", "1.34.3": "kube-apiserver@1.34"}


class Kubernetes:
    """etcd, the API server, and the named controllers, such as `statefulset`.

    Version 1.34.3 is installed only for full runs.
    """

    def __init__(self, folder: Path, version: str = "1.33.4", controllers: tuple[str, ...] = ()):
        self.folder = folder / "kubernetes"
        self._programs = find(_API_SERVERS[version]).parent
        self._controllers = controllers
        self.port, *self._etcd_ports = free_ports(3)
        self.url = f"https://127.0.0.1:{self.port}"
        self.jwks_url = f"{self.url}/openid/v1/jwks"
        self.ca_file = self.folder / "tls/apiserver.crt"
        self.admin_token = secrets.token_hex()
        self.environment = {"HOME": str(self.folder), "KUBECONFIG": str(self.folder / "config")}
        self._processes: dict[str, subprocess.Popen] = {}

    def __enter__(self):
        self._write_files()
        with ExitStack() as stack:
            self._start_api_server(stack)
            wait_for("the start of the API server", self._is_ready, WAIT_S)
            if self._controllers:
                self._start(
                    stack,
                    self._programs / "kube-controller-manager",
                    "--kubeconfig=config --secure-port=0 --leader-elect=false "
                    f"--controllers={','.join(self._controllers)}",
                )
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *exc_info):
        self._stack.close()

    def kubectl(self, *words, stdin: str = "", status: int = 0) -> str:
        """Runs kubectl as an administrator. Returns its output, or its errors if it is to fail."""
        return self._run([self._programs / "kubectl", *words], stdin, status)

    def helm(self, *words, values: dict | None = None, status: int = 0) -> str:
        """Runs Helm in the same way."""
        options = [] if values is None else ["--values=-"]
        return self._run([find("helm"), *words, *options], json.dumps(values), status)

    def request(self, path: str, method: str = "GET", body: dict | None = None) -> dict:
        """Calls the API as an administrator, far faster than kubectl. A patch is a merge patch."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.admin_token}", "Content-Type": kind}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.url + path, data, headers, method=method)
        tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=self.ca_file))
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), tls)
        with opener.open(request, timeout=WAIT_S) as response:
            return json.load(response) if "json" in response.headers["Content-Type"] else {}

    def _run(self, command, stdin: str, status: int) -> str:
        done = subprocess.run(
            command,
            input=stdin,
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=WAIT_S,
        )
        assert done.returncode == status, done.stdout + done.stderr
        return (done.stderr if status else done.stdout).strip()

    def _write_files(self) -> None:
        self.folder.mkdir(parents=True, mode=0o700)
        key = rsa.generate_private_key(65537, 2048)
        pem = key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption())
        (self.folder / "key").write_bytes(pem)
        (self.folder / "tokens").write_text(f"{self.admin_token},admin,1,system:masters\n")
        cluster = {"server": self.url, "certificate-authority": str(self.ca_file)}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "test",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": self.admin_token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
        }
        (self.folder / "config").write_text(json.dumps(config))

    def _start_api_server(self, stack: ExitStack) -> None:
        store, peer = (f"http://127.0.0.1:{port}" for port in self._etcd_ports)
        self._start(
            stack,
            find("etcd"),
            f"--listen-client-urls={store} --advertise-client-urls={store} --unsafe-no-fsync "
            f"--listen-peer-urls={peer} --initial-advertise-peer-urls={peer} "
            f"--initial-cluster=default={peer}",
        )
        # Without its controller, a namespace has no default service account to admit pods with.
        self._start(
            stack,
            self._programs / "kube-apiserver",
            f"--etcd-servers={store} --bind-address=127.0.0.1 --secure-port={self.port} "
            "--advertise-address=127.0.0.1 --endpoint-reconciler-type=none --cert-dir=tls "
            "--token-auth-file=tokens --authorization-mode=RBAC --allow-privileged "
            "--service-account-key-file=key --service-account-signing-key-file=key "
            f"--service-account-issuer={self.url} --service-account-jwks-uri={self.jwks_url} "
            "--service-cluster-ip-range=10.96.0.0/16 --disable-admission-plugins=ServiceAccount",
        )

    def _start(self, stack: ExitStack, program: Path, options: str) -> None:
        with (self.folder / f"{program.name}.log").open("w") as log:
            process = subprocess.Popen(
                [program, *options.split()], cwd=self.folder, env={}, stdout=log, stderr=log
            )
        self._processes[program.name] = process
        stack.callback(process.wait, WAIT_S)
        stack.callback(process.kill)

    def _is_ready(self) -> bool:
        for name, process in self._processes.items():
            assert process.poll() is None, (self.folder / f"{name}.log").read_text()[-3000:]
        try:
            self.request("/readyz")
            self.request("/api/v1/namespaces/default")
        except urllib.error.HTTPError as error:
            error.close()
            return False
        except OSError:
            return False
        return True
