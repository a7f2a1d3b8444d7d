# Values of the Helm chart for a cluster of eks.yaml. docs/operating/aws.md has the steps.
secrets: { api: meridian-api, cluster: meridian-cluster, server: meridian-server, users: meridian-users }
storage: { className: meridian, size: 100Gi }
# For hosts with 2 cores and 8 GB.
resources:
  requests: { cpu: "1", memory: 5Gi }
  limits: { memory: 5Gi }
service:
  type: LoadBalancer
  annotations: &balancer
    service.beta.kubernetes.io/aws-load-balancer-type: nlb
    # A zone without a ready node still serves.
    service.beta.kubernetes.io/aws-load-balancer-cross-zone-load-balancing-enabled: "true"
  udpAnnotations: *balancer
config:
  # The load balancer forgets connections that are silent for 350 s.
  limits: { max_keep_alive: 300s }
