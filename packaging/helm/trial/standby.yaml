# A site that stands by for one in another Kubernetes cluster.
image: { repository: registry.example/meridian }
secrets: { api: meridian-api, cluster: meridian-cluster, server: meridian-server }
domain: us.example.com
otherRegion: ["meridian-1.eu.example.com:7883", "meridian-2.eu.example.com:7883", "meridian-3.eu.example.com:7883"]
standby: true
firstNumber: 101
service: { nodesAnnotations: { external-dns.alpha.kubernetes.io/hostname: us.example.com } }
networkPolicy: { nodes: [{ ipBlock: { cidr: 10.20.0.0/16 } }] }
