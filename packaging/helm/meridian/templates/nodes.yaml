{{- $name := include "meridian.name" . }}
{{- $tcp := include "meridian.tcp" . | fromJson }}
{{- $udp := include "meridian.udp" . | fromJson }}
{{- $listeners := .Values.listeners }}
{{- if not (or $tcp $udp) }}{{ fail "listeners: enable at least one" }}{{ end }}
{{- $api := required "secrets.api is missing: the name of a secret with the token of the HTTP API" .Values.secrets.api }}
{{- if not .Values.secrets.cluster }}
{{- fail "secrets.cluster is missing: the name of a secret with the certificate between nodes" }}
{{- end }}
{{- if and (or $listeners.tls $listeners.wss $listeners.quic) (not .Values.secrets.server) }}
{{- fail "secrets.server is missing: the name of a secret with the certificate for clients" }}
{{- end }}
{{- if and .Values.secrets.backup (not (dig "backup" "path" "" .Values.config)) }}
{{- fail "config.backup.path is missing: the folder of the backups that secrets.backup encrypts" }}
{{- end }}
{{- if and .Values.standby (not .Values.otherRegion) }}
{{- fail "otherRegion is missing: the addresses of the nodes in the site that serves clients" }}
{{- end }}
{{- if and .Values.standby (eq (int .Values.firstNumber) 1) }}
{{- fail "firstNumber is 1, as in the other site: choose another one, such as 101, because each node of a cluster has its own number" }}
{{- end }}
{{- if and .Values.otherRegion (not .Values.domain) }}
{{- fail "domain is missing: the other site does not know the names inside this Kubernetes cluster" }}
{{- end }}
{{- if and .Values.otherRegion .Values.networkPolicy.enabled (not .Values.networkPolicy.nodes) }}
{{- fail "networkPolicy.nodes is missing: the peers from which the nodes of the other site connect" }}
{{- end }}
{{- if dig "listeners" "http" "cert" "" .Values.config }}
{{- fail "config.listeners.http.cert: the probes and commands of the pods use HTTP; encrypt with an ingress" }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "meridian.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-nodes
  # While a backup is restored, no node runs.
  replicas: {{ ternary 0 .Values.replicas (ne .Values.restore "") }}
  # The index of a pod is the number of its node.
  ordinals: { start: {{ int .Values.firstNumber }} }
  # All nodes of a new cluster must start before the first one is ready.
  podManagementPolicy: Parallel
  # After an update of one node, time for its shards to get their leaders back.
  minReadySeconds: 10
  selector:
    matchLabels: {{- include "meridian.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "meridian.labels" . | nindent 8 }}
      annotations:
        # The nodes read changes of the access rules, but of no other key.
        checksum/config: {{ include "meridian.config" . | sha256sum }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ add .Values.drainSeconds 15 }}
      {{- include "meridian.placement" . | nindent 6 }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "meridian.selector" . | nindent 18 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "meridian.selector" . | nindent 20 }}
          {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "meridian.selector" . | nindent 14 }}
      containers:
        - name: meridian
          {{- include "meridian.container" . | nindent 10 }}
          # `--undrain` ends the drain by the hook below.
          args: [serve, -c, /etc/meridian/meridian.toml, --undrain]
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: MERIDIAN__NODE__ID
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } }
            # Kubernetes has this label since 1.35. Without it, the node has no zone.
            - name: MERIDIAN__NODE__ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            - name: MERIDIAN__CLUSTER__ADVERTISE
              value: "$(POD_NAME).{{ include "meridian.domain" . }}:7883"
            - name: MERIDIAN__AUTH__API_TOKEN
              valueFrom: { secretKeyRef: { name: {{ $api }}, key: token } }
            # For the commands in this container.
            - name: MERIDIAN_API_TOKEN
              valueFrom: { secretKeyRef: { name: {{ $api }}, key: token } }
            {{- with .Values.secrets.join }}
            - name: MERIDIAN__CLUSTER__JOIN_TOKEN
              valueFrom: { secretKeyRef: { name: {{ . }}, key: token } }
            {{- end }}
            {{- include "meridian.environment" . | nindent 12 }}
          ports:
            {{- range $name, $port := $tcp }}
            - { name: {{ $name | replace "_" "-" }}, containerPort: {{ $port }} }
            {{- end }}
            {{- range $name, $port := $udp }}
            - { name: {{ $name }}, containerPort: {{ $port }}, protocol: UDP }
            {{- end }}
            - { name: http, containerPort: 18083 }
            - { name: cluster, containerPort: 7883 }
          livenessProbe:
            httpGet: { path: /healthz, port: http }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            # Either of two regions may stand by. Then /readyz answers 503, and no update would end.
            httpGet: { path: {{ ternary "/readyz/ordered" "/readyz" (not (empty .Values.otherRegion)) }}, port: http }
            periodSeconds: 5
            timeoutSeconds: 3
          {{- if gt (int .Values.replicas) 1 }}
          lifecycle:
            preStop:
              exec:
                command: [/usr/bin/meridian, cluster, drain, self, --wait, {{ .Values.drainSeconds }}s]
          {{- end }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/meridian }
            {{- include "meridian.mounts" . | nindent 12 }}
      volumes:
        {{- include "meridian.volumes" . | nindent 8 }}
  # Volumes stay when the release is removed, or has fewer nodes.
  volumeClaimTemplates:
    - metadata:
        name: data
        labels: {{- include "meridian.selector" . | nindent 10 }}
      spec: {{- include "meridian.claim" . | nindent 8 }}
