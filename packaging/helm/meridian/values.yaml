# The values of the chart. docs/operating/kubernetes.md explains the first installation.

# Nodes of the cluster. Run `meridian cluster leave self` in the last pod before you lower it.
replicas: 3

image:
  # Required: the image that you built from packaging/Containerfile.
  repository: ""
  # Default: the version of the chart.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Name of the cluster. The certificates between nodes have the DNS name CLUSTER.meridian.
clusterName: meridian

# For a second region in another Kubernetes cluster: docs/operating/kubernetes.md has the steps.
#
# The domain of the names by which the nodes reach each other: meridian-1.DOMAIN and so on, at port
# 7883. Default: that of the headless service, which only this Kubernetes cluster knows.
domain: ""
# The addresses of all nodes of the other site, such as meridian-1.eu.example.com:7883.
otherRegion: []
# This region stands by for the other one.
standby: false
# The number of the first node, and of its pod. The nodes of two regions need different numbers.
firstNumber: 1

# Sections of meridian.toml, for example:
#   sharding: { regions: [us-east, us-west], sessions_by_region: true }
#   geo: { min_distance: 20m }
# They win over those of the chart. A change restarts the nodes one by one.
config: {}

# Secrets that exist in the namespace. The chart has no passwords or keys of its own.
secrets:
  # Required: the token of the HTTP API, in the key `token`.
  api: ""
  # Required: the certificate between nodes: tls.crt, tls.key and ca.crt.
  cluster: ""
  # The certificate for clients: tls.crt and tls.key. Required for the listeners tls, wss and quic.
  # http_ingest and coaps use it, too, if it is there.
  server: ""
  # The users file, in the key `users.toml`.
  users: ""
  # A token that new nodes must have, in the key `token`.
  join: ""
  # The key that encrypts the backups, in the key `backup.key`. The folder is config.backup.path.
  backup: ""
  # More secrets for `config`, where a key of the configuration names a file. The key `ca.pem` of
  # the secret `kafka` is /run/secrets/files/kafka/ca.pem.
  files: []
  # Secrets whose keys are environment variables of the node, such as MERIDIAN__SINKS__HISTORY__URL.
  env: []

# Access rules: the content of acl.toml. The nodes read a change without a restart.
acl: ""

# Listeners for clients, with their names in the configuration. `config.listeners` can have more of
# their keys. With `clientCa`, clients need a certificate of the authority in the key `ca.crt` of
# secrets.server.
listeners:
  tcp: false
  tls: true
  ws: false
  wss: false
  # MQTT over UDP.
  quic: false
  # Devices without MQTT: over HTTP, and over UDP with CoAP. `coap` is not encrypted.
  http_ingest: false
  coap: false
  coaps: false
  clientCa: false

# Stops all nodes, and fills the empty volume of the first one with a backup from
# config.backup.path: `newest`, or the name of one. docs/operating/kubernetes.md has the steps.
restore: ""

# More environment variables of the node. A secret that is a part of the configuration, for example:
#   - name: MERIDIAN__SINKS__HISTORY__URL
#     valueFrom: { secretKeyRef: { name: postgres, key: url } }
env: []

storage:
  size: 20Gi
  # Default: the storage class of the cluster. The disk determines the time to an acknowledgement.
  className: ""

resources:
  requests: { cpu: 500m, memory: 1Gi }
  # A node uses up to seven tenths of it for messages that wait.
  limits: { memory: 2Gi }

# The service for clients, the one for listeners over UDP, which has -udp behind its name, and the
# headless one with the names of the nodes, which has -nodes behind its name.
service:
  type: ClusterIP
  annotations: {}
  udpAnnotations: {}
  nodesAnnotations: {}
  # Keeps the addresses of clients, by which connections are limited. For NodePort and LoadBalancer.
  externalTrafficPolicy: Local

# How long a pod may take to hand over its shards before it stops.
drainSeconds: 30

# With `preferred`, several nodes may run on one host: for trials only.
antiAffinity: required

networkPolicy:
  enabled: true
  # Peers that may connect with MQTT, and those that may call the HTTP API, in the form of
  # NetworkPolicyPeer. Without any: every client, and the pods of the same namespace. An ingress
  # controller or a Prometheus in another namespace must be in `api`, for example:
  #   - namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: monitoring } }
  clients: []
  api: []
  # More peers that may connect as nodes: those of the other site.
  nodes: []

# Has the Prometheus operator scrape the nodes, if networkPolicy.api admits its Prometheus.
# packaging/prometheus has the alerts.
podMonitor: false
# Labels by which Prometheus selects the monitor. For kube-prometheus-stack: { release: ITS_RELEASE }.
podMonitorLabels: {}

nodeSelector: {}
tolerations: []
podAnnotations: {}
