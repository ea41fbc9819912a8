#!/bin/bash
# The first process of the node: boot.sh PYTHON CNI_PLUGINS. The working directory is the node's
# disk. node.py starts it in new network, mount, process, UTS and IPC namespaces.
set -eu
[[ $$ == 1 ]] || { echo "this script must be the first process of new namespaces" >&2; exit 1; }
python=$1 cni_plugins=$2 here=$(dirname "$0")
mkdir -p lib log

hostname node-1
mount --make-rprivate /
# An inherited copy would keep a mount of the host alive.
findmnt -rno TARGET -t fuse,fuse.holdfast | xargs -r umount --lazy || true
mount -t tmpfs tmpfs /run
mount --bind lib /var/lib
mount --bind log /var/log
mkdir -p /run/rig/cni /var/lib/disks/{0..15}

# Nothing in here can change a cgroup or a host-wide setting of the kernel.
! mountpoint -q /sys/fs/cgroup/unified || umount /sys/fs/cgroup/unified # crun 1.8 refuses it.
for target in $(findmnt -Rrno TARGET /sys); do mount -o remount,bind,ro "$target"; done
mount --bind /proc/sys /proc/sys
mount --bind /proc/sys/net /proc/sys/net
mount -o remount,bind,ro /proc/sys
# The kubelet wants these six values, and would otherwise set them for the whole machine.
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file=/run/rig/$(basename "${setting%=*}")
    echo "${setting#*=}" >"$file"
    mount --bind "$file" "/proc/sys/${setting%=*}"
done
mount --make-rshared /

# The network has no route out.
ip link set lo up
ip address add 10.96.0.1/32 dev lo
ip link add cni0 address 02:00:00:00:00:01 type bridge
ip address add 10.244.0.1/24 dev cni0
ip link set cni0 up
ln -s "$cni_plugins" /run/rig/cni-plugins
ln -s "$here/runtime.sh" /run/rig/runtime.sh
cat >/run/rig/cni/pods.conflist <<'END'
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{
  "type": "bridge", "bridge": "cni0", "isDefaultGateway": true,
  "ipam": {"type": "host-local", "subnet": "10.244.0.0/24", "dataDir": "/run/rig/addresses"}}]}
END

if [[ ! -e config ]]; then
    service=kubernetes.default.svc token=$(openssl rand -hex 16)
    openssl req -x509 -newkey rsa:2048 -nodes -keyout key -out crt -subj /CN=kubernetes -days 9 \
        -addext "subjectAltName=IP:10.96.0.1,DNS:$service,DNS:$service.cluster.local" 2>/dev/null
    echo "$token,admin,1,system:masters" >tokens
    cat >config <<END
apiVersion: v1
kind: Config
current-context: rig
contexts: [{name: rig, context: {cluster: rig, user: admin}}]
clusters: [{name: rig, cluster: {server: "https://10.96.0.1", certificate-authority: crt}}]
users: [{name: admin, user: {token: "$token"}}]
END
fi

start() { "$@" >>"log/$(basename "$1").log" 2>&1 & }
start containerd --config "$here/containerd.toml"
start etcd --data-dir etcd --unsafe-no-fsync
start kube-apiserver --etcd-servers=http://127.0.0.1:2379 --bind-address=10.96.0.1 \
    --advertise-address=10.96.0.1 --secure-port=443 --endpoint-reconciler-type=none \
    --tls-cert-file=crt --tls-private-key-file=key --token-auth-file=tokens \
    --authorization-mode=RBAC --allow-privileged --service-cluster-ip-range=10.96.0.0/16 \
    --service-account-key-file=key --service-account-signing-key-file=key \
    --service-account-issuer=https://kubernetes.default.svc.cluster.local \
    --kubelet-preferred-address-types=InternalIP
timeout 240 sh -c 'until kubectl get --raw /readyz >/dev/null 2>&1; do sleep 1; done'
start kube-controller-manager --kubeconfig=config --secure-port=0 --leader-elect=false \
    --root-ca-file=crt --service-account-private-key-file=key --flex-volume-plugin-dir=/var/lib/flex
start kube-scheduler --kubeconfig=config --secure-port=0 --leader-elect=false
start kubelet --config "$here/kubelet.yaml" --kubeconfig config --node-ip 10.244.0.1 -v2
start kubectl proxy --unix-socket=/run/rig/api.sock
start "$python" "$here/dns.py"
wait -n
echo "a daemon of the node has ended" >&2
