# shellcheck shell=bash
# The sandbox's first process: starts a one-node Kubernetes, and runs test.sh.
source /deploy/common.sh
trap 'exit 130' INT TERM

# There is no kube-proxy, so the API server and the DNS server listen on Service addresses themselves.
api=10.96.0.1 dns=10.96.0.10 node=10.97.0.1

start() {
    "$@" >"/var/log/$1.log" 2>&1 &
}

mount -t tmpfs run /run
# The kubelet reports no statistics unless it can identify the file system of its directory.
mount -t tmpfs -o mode=755 tmpfs /var/lib
mount --make-rshared /
hostname node
ip link set lo up
for address in $api $dns $node; do ip address add "$address/32" dev lo; done
echo 'root:x:0:0::/root:/bin/bash' >/etc/passwd
printf '127.0.0.1 localhost\n%s node\n' $node >/etc/hosts
echo "nameserver $dns" >/etc/resolv.conf
tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id
# runc needs the libraries of conda-forge, and has only their path outside the sandbox.
echo /tools/kubernetes/lib >/etc/ld.so.conf
ldconfig -X
mkdir -p /etc/{kubernetes,cni/net.d}
cd /etc/kubernetes

openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=kubernetes -addext "subjectAltName=IP:$api" \
    -keyout key.pem -out cert.pem 2>/dev/null
token=$(openssl rand -hex 16)
echo "$token,admin,admin,system:masters" >tokens.csv
# sandbox.sh has cleared the environment and set HOME, so kubectl and Helm read this file.
config=$HOME/.kube/config
install -D -m 600 /dev/stdin "$config" <<EOF
apiVersion: v1
kind: Config
clusters: [{name: test, cluster: {server: "https://$api", certificate-authority: $PWD/cert.pem}}]
users: [{name: test, user: {token: "$token"}}]
contexts: [{name: test, context: {cluster: test, user: test}}]
current-context: test
EOF

cat >containerd.toml <<EOF
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/busybox:test"
disable_cgroup = true
disable_apparmor = true
restrict_oom_score_adj = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/tools/containernetworking-plugins/usr/lib/cni"
EOF

cat >/etc/cni/net.d/pods.conflist <<EOF
{"cniVersion": "1.0.0", "name": "pods", "plugins": [
  {"type": "bridge", "isDefaultGateway": true, "ipam": {"type": "host-local", "subnet": "10.98.0.0/24"}}
]}
EOF

cat >kubelet.yaml <<EOF
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
featureGates: {KubeletInUserNamespace: true}
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [$dns]
clusterDomain: cluster.local
cgroupsPerQOS: false
enforceNodeAllocatable: []
makeIPTablesUtilChains: false
failSwapOn: false
evictionHard: {memory.available: "0%"}
imageGCHighThresholdPercent: 100
volumePluginDir: /var/lib/volume-plugins
volumeStatsAggPeriod: 10s
EOF

# As in GKE, a namespace needs a quota to use the system's priority classes.
cat >admission.yaml <<EOF
apiVersion: apiserver.config.k8s.io/v1
kind: AdmissionConfiguration
plugins:
  - name: ResourceQuota
    configuration:
      apiVersion: apiserver.config.k8s.io/v1
      kind: ResourceQuotaConfiguration
      limitedResources:
        - resource: pods
          matchScopes: [{scopeName: PriorityClass, operator: In, values: [system-node-critical]}]
EOF

cat >Corefile <<EOF
. {
    bind $dns
    kubernetes cluster.local {
        kubeconfig $config test
    }
}
EOF

start etcd --data-dir /run/etcd
start containerd --config containerd.toml
start kube-apiserver --etcd-servers http://127.0.0.1:2379 --watch-cache=false --secure-port 443 \
    --advertise-address $node --service-cluster-ip-range 10.96.0.0/16 --allow-privileged \
    --admission-control-config-file admission.yaml \
    --tls-cert-file cert.pem --tls-private-key-file key.pem --token-auth-file tokens.csv --authorization-mode RBAC \
    --service-account-issuer "https://$api" --service-account-key-file key.pem --service-account-signing-key-file key.pem
eventually ctr version
for image in /images/*.tar; do ctr -n k8s.io images import "$image" >/dev/null; done
eventually kubectl get --raw /readyz
start kube-controller-manager --kubeconfig "$config" --leader-elect=false --secure-port 0 --root-ca-file cert.pem \
    --flex-volume-plugin-dir /var/lib/volume-plugins
start kube-scheduler --kubeconfig "$config" --leader-elect=false --secure-port 0
start kubelet --kubeconfig "$config" --config kubelet.yaml --node-ip $node
start coredns
kubectl create -f /deploy/crds >/dev/null
eventually kubectl get volumesnapshots
start snapshot-controller --kubeconfig "$config"
eventually kubectl wait --for condition=Ready node/node
eventually kubectl get serviceaccount default
step "Kubernetes is ready"

cd "$HOME"
bash /deploy/test.sh >/var/log/test.log && exit
kubectl get pods,pvc --all-namespaces >&2
kubectl events --all-namespaces >/var/log/events.log
exit 1
