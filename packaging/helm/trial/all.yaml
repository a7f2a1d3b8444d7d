# Each part of the chart that a value turns on.
replicas: 5
image: { repository: registry.example/meridian, tag: trial, pullSecrets: [registry] }
clusterName: prod
secrets:
  { api: api, cluster: cluster, server: server, users: users, join: join, backup: backup, files: [kafka, device.keys],
    env: [sinks] }
listeners:
  { tcp: true, tls: true, ws: true, wss: true, quic: true, http_ingest: true, coap: true, coaps: true, clientCa: true }
config:
  sharding: { regions: [us-east, us-west], default_shards: 8 }
  geo: { min_distance: 20m }
  listeners: { coaps: { psk_file: /run/secrets/files/device.keys/keys } }
  backup: { path: "s3://backups/fleet", access_key_id: meridian, secret_access_key_file: /run/secrets/backup/s3.secret }
  sinks: { history: { type: timescale } }
acl: |
  [[rule]]
  publish = ["gps/+/%u/position"]
env:
  - name: MERIDIAN__SINKS__HISTORY__URL
    valueFrom: { secretKeyRef: { name: postgres, key: url } }
storage: { size: 100Gi, className: fast }
service:
  type: LoadBalancer
  annotations: { example.com/internal: "true" }
  udpAnnotations: { example.com/internal: "true" }
antiAffinity: preferred
networkPolicy:
  clients: [{ ipBlock: { cidr: 10.0.0.0/8 } }]
  api: [{ namespaceSelector: { matchLabels: { name: monitoring } } }]
podMonitor: true
podMonitorLabels: { release: prometheus }
nodeSelector: { disk: nvme }
tolerations: [{ key: meridian, operator: Exists }]
podAnnotations: { example.com/team: fleet }
