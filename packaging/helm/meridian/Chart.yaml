apiVersion: v2
name: meridian
description: Clustered MQTT broker that tracks vehicles and other moving devices
type: application
version: 0.4.0
appVersion: 0.4.0
# The number of a node is the index of its pod, which 1.28 has as a label.
kubeVersion: ">=1.28.0-0"
