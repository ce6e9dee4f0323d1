#!/usr/bin/env bash
# A real Kubernetes control plane on loopback: API server, controllers and etcd, but no nodes, so pods stay Pending.
#   kubernetes.sh up DIR      start it and print its address; DIR gets kubeconfig, token, audit.log and all state
#   kubernetes.sh down DIR    stop it
# The programs come from $KUBE/bin or PATH. To install them:
#   micromamba create -y -p "$KUBE" -c conda-forge kubernetes-server kubernetes-client etcd
set -eu
[ $# -eq 2 ] || { sed -n '2,6p' "$0" >&2; exit 2; }
mkdir -p "$2"
dir=$(cd "$2" && pwd)
PATH="${KUBE:+$KUBE/bin:}$PATH"
export GOGC=400  # trades memory for less time in Go's garbage collector
# The controllers of workloads, quotas and namespaces. The others would only add load, as would events.
controllers=cronjob,daemonset,deployment,job,replicaset,replicationcontroller,statefulset
controllers+=,resourcequota,namespace,serviceaccount,garbagecollector,podgc

start() {
  local name=$1; shift
  setsid "$@" >"$dir/$name.log" 2>&1 </dev/null &
  echo $! >>"$dir/pids"
}

# Its state is disposable, and a graceful shutdown of the API server can take a minute.
down() {
  [ -f "$dir/pids" ] || return 0
  while read -r pid; do
    if grep -qaF "$dir/" "/proc/$pid/cmdline" 2>/dev/null; then kill -KILL "$pid"; fi  # the number may have been reused
  done <"$dir/pids"
  rm "$dir/pids"
}

admin() { kubectl --kubeconfig "$dir/kubeconfig" --cache-dir "$dir/cache" --request-timeout 5s "$@" >/dev/null 2>&1; }

await() {
  local log=$1 end=$((SECONDS + 120)); shift
  until admin "$@"; do
    [ $SECONDS -lt $end ] || { echo "Kubernetes did not start:" >&2; tail -n 5 "$dir/$log.log" >&2; down; exit 1; }
    sleep 1
  done
}

up() {
  local store peer api token
  read -r store peer api < <(python3 -c '
import socket
print(*(s.getsockname()[1] for s in [socket.create_server(("127.0.0.1", 0)) for _ in range(3)]))')
  token=$(od -An -N16 -tx1 /dev/urandom | tr -d ' \n')
  printf %s "$token" >"$dir/token"
  echo "$token,admin,1,system:masters" >"$dir/tokens.csv"
  # One key identifies the server, and signs tokens and client certificates. RSA would slow every handshake.
  openssl ecparam -genkey -name prime256v1 -noout -out "$dir/key.pem"
  openssl req -x509 -key "$dir/key.pem" -out "$dir/ca.crt" -subj /CN=kubernetes \
    -addext subjectAltName=IP:127.0.0.1 -addext keyUsage=digitalSignature,keyCertSign
  cat >"$dir/audit-policy.yaml" <<END
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules: [{level: Metadata, userGroups: ["system:serviceaccounts"]}]
END
  cat >"$dir/kubeconfig" <<END
apiVersion: v1
kind: Config
clusters: [{name: local, cluster: {server: "https://127.0.0.1:$api", certificate-authority: "$dir/ca.crt"}}]
users: [{name: admin, user: {token: "$token"}}]
contexts: [{name: local, context: {cluster: local, user: admin}}]
current-context: local
END
  start etcd etcd --data-dir "$dir/etcd" --unsafe-no-fsync --backend-batch-interval 10s \
    --initial-cluster "default=http://127.0.0.1:$peer" \
    --listen-client-urls "http://127.0.0.1:$store" --advertise-client-urls "http://127.0.0.1:$store" \
    --listen-peer-urls "http://127.0.0.1:$peer" --initial-advertise-peer-urls "http://127.0.0.1:$peer"
  start api kube-apiserver --etcd-servers "http://127.0.0.1:$store" --enable-priority-and-fairness=false \
    --tls-cert-file "$dir/ca.crt" --tls-private-key-file "$dir/key.pem" --runtime-config /v1/events=false \
    --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --secure-port "$api" --endpoint-reconciler-type none \
    --audit-policy-file "$dir/audit-policy.yaml" --audit-log-path "$dir/audit.log" --audit-log-maxsize 10000 \
    --token-auth-file "$dir/tokens.csv" --client-ca-file "$dir/ca.crt" --authorization-mode RBAC \
    --service-cluster-ip-range 10.0.0.0/24 --service-account-issuer https://kubernetes.default.svc \
    --service-account-key-file "$dir/key.pem" --service-account-signing-key-file "$dir/key.pem"
  await api get --raw /readyz
  start controllers kube-controller-manager --kubeconfig "$dir/kubeconfig" --secure-port 0 --leader-elect=false \
    --controllers "$controllers"
  await controllers get --raw /api/v1/namespaces/default/serviceaccounts/default
  echo "https://127.0.0.1:$api"
}

case "$1" in
  up | down) "$1" ;;
  *) echo "the command must be up or down, got $1" >&2; exit 2 ;;
esac
