{{/* The name of all objects: that of the release. */}}
{{- define "meridian.name" -}}
{{- if contains "meridian" .Release.Name -}}
{{- .Release.Name | trunc 50 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-meridian" (.Release.Name | trunc 40 | trimSuffix "-") -}}
{{- end -}}
{{- end -}}

{{- define "meridian.selector" -}}
app.kubernetes.io/name: meridian
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{- define "meridian.labels" -}}
{{ include "meridian.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | quote }}
{{- end -}}

{{/* The domain of the pods, below which each has its name. */}}
{{- define "meridian.domain" -}}
{{ .Values.domain | default (printf "%s-nodes.%s.svc" (include "meridian.name" .) .Release.Namespace) }}
{{- end -}}

{{/* The ports of the enabled listeners with the protocol TCP or UDP, as a JSON object. */}}
{{- define "meridian.ports" -}}
{{- $all := dict
    "TCP" (dict "tcp" 1883 "tls" 8883 "ws" 8083 "wss" 8084 "http_ingest" 8085)
    "UDP" (dict "quic" 14567 "coap" 5683 "coaps" 5684) -}}
{{- $ports := dict -}}
{{- range $name, $port := get $all .protocol -}}
{{- if index $.values.listeners $name -}}{{- $_ := set $ports $name $port -}}{{- end -}}
{{- end -}}
{{- toJson $ports -}}
{{- end -}}

{{- define "meridian.tcp" -}}
{{ include "meridian.ports" (dict "protocol" "TCP" "values" .Values) }}
{{- end -}}

{{- define "meridian.udp" -}}
{{ include "meridian.ports" (dict "protocol" "UDP" "values" .Values) }}
{{- end -}}

{{/* The secrets whose keys are files in the pods, as a JSON object: by their folders in /run/secrets. */}}
{{- define "meridian.files" -}}
{{- $files := dict "cluster" .Values.secrets.cluster -}}
{{- range $name := list "server" "users" "backup" -}}
{{- with index $.Values.secrets $name -}}{{- $_ := set $files $name . -}}{{- end -}}
{{- end -}}
{{- range .Values.secrets.files -}}{{- $_ := set $files (printf "files/%s" .) . -}}{{- end -}}
{{- toJson $files -}}
{{- end -}}

{{/* The configuration of all nodes, as a JSON object. The environment of a pod has the rest. */}}
{{- define "meridian.config" -}}
{{- $domain := include "meridian.domain" . -}}
{{- $seeds := list -}}
{{- range $index := untilStep (int .Values.firstNumber) (int (add .Values.firstNumber .Values.replicas)) 1 -}}
{{- $seeds = append $seeds (printf "%s-%d.%s:7883" (include "meridian.name" $) $index $domain) -}}
{{- end -}}
{{/* A site that stands by joins the cluster of the other one. */}}
{{- $founders := ternary .Values.otherRegion $seeds .Values.standby -}}
{{- $seeds = concat $seeds .Values.otherRegion -}}
{{- $listeners := dict "http" (dict "bind" "0.0.0.0:18083") -}}
{{- range $name, $port := merge (include "meridian.tcp" . | fromJson) (include "meridian.udp" . | fromJson) -}}
{{- $listener := dict "bind" (printf "0.0.0.0:%d" (int $port)) -}}
{{- if and $.Values.secrets.server (not (has $name (list "tcp" "ws" "coap"))) -}}
{{- $_ := set $listener "cert" "/run/secrets/server/tls.crt" -}}
{{- $_ := set $listener "key" "/run/secrets/server/tls.key" -}}
{{- if $.Values.listeners.clientCa -}}
{{- $_ := set $listener "client_ca" "/run/secrets/server/ca.crt" -}}
{{- end -}}
{{- end -}}
{{- $_ := set $listeners $name $listener -}}
{{- end -}}
{{- $auth := dict -}}
{{- if .Values.secrets.users -}}{{- $_ := set $auth "users_file" "/run/secrets/users/users.toml" -}}{{- end -}}
{{- if .Values.acl -}}{{- $_ := set $auth "acl_file" "acl.toml" -}}{{- end -}}
{{- $cluster := dict "name" .Values.clusterName "bind" "0.0.0.0:7883"
    "seeds" $seeds "bootstrap" (list (first $founders))
    "cert" "/run/secrets/cluster/tls.crt" "key" "/run/secrets/cluster/tls.key"
    "ca" "/run/secrets/cluster/ca.crt" -}}
{{/* A folder of its own, because a volume may contain `lost+found`. */}}
{{- $node := dict "data_dir" "/var/lib/meridian/data" -}}
{{- if .Values.standby -}}{{- $_ := set $node "standby" true -}}{{- end -}}
{{- $own := dict "node" $node "cluster" $cluster "listeners" $listeners "auth" $auth -}}
{{- if .Values.secrets.backup -}}
{{- $_ := set $own "backup" (dict "key_file" "/run/secrets/backup/backup.key") -}}
{{- end -}}
{{- mustMergeOverwrite $own (deepCopy .Values.config) | toJson -}}
{{- end -}}

{{/* Where and as which user a pod runs. */}}
{{- define "meridian.placement" -}}
{{- with .Values.image.pullSecrets -}}
imagePullSecrets:
  {{- range . }}
  - name: {{ . }}
  {{- end }}
{{ end -}}
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* The program of a container, its limits, and the secrets that are variables. */}}
{{- define "meridian.container" -}}
image: "{{ required "image.repository is missing: build the image from packaging/Containerfile" .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
command: [/usr/bin/meridian]
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
resources: {{- toYaml .Values.resources | nindent 2 }}
{{- with .Values.secrets.env }}
envFrom:
  {{- range . }}
  - secretRef: { name: {{ . }} }
  {{- end }}
{{- end }}
{{- end -}}

{{/* Variables for the commands in a container, and those of the operator. */}}
{{- define "meridian.environment" -}}
{{- if .Values.secrets.backup -}}
- { name: MERIDIAN_BACKUP_KEY_FILE, value: /run/secrets/backup/backup.key }
{{ end -}}
{{- with .Values.env }}{{ toYaml . }}{{ end }}
{{- end -}}

{{/* The files of a container: its configuration and the secrets. */}}
{{- define "meridian.mounts" -}}
- { name: config, mountPath: /etc/meridian, readOnly: true }
{{- range $index, $folder := include "meridian.files" . | fromJson | keys | sortAlpha }}
- { name: secret-{{ $index }}, mountPath: /run/secrets/{{ $folder }}, readOnly: true }
{{- end }}
{{- end -}}

{{- define "meridian.volumes" -}}
- name: config
  configMap: { name: {{ include "meridian.name" . }} }
{{- $files := include "meridian.files" . | fromJson }}
{{- range $index, $folder := keys $files | sortAlpha }}
- name: secret-{{ $index }}
  secret: { secretName: {{ get $files $folder }}, defaultMode: 0440 }
{{- end }}
{{- end -}}

{{/* The volume of a node. */}}
{{- define "meridian.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .Values.storage.className }}
storageClassName: {{ . }}
{{- end }}
resources:
  requests: { storage: {{ .Values.storage.size }} }
{{- end -}}

{{- define "meridian.key" -}}
{{ regexMatch "^[A-Za-z0-9_-]+$" . | ternary . (toRawJson .) }}
{{- end -}}

{{/* A table as TOML: `path` is its name, `table` its content. JSON values are also TOML values. */}}
{{- define "meridian.toml" -}}
{{- $path := .path -}}
{{- if $path }}
[{{ $path }}]
{{ end -}}
{{- range $key, $value := .table -}}
{{/* A value that is null removes a key of the chart. */}}
{{- if not (or (kindIs "map" $value) (kindIs "invalid" $value)) -}}
{{ include "meridian.key" $key }} = {{ toRawJson $value }}
{{ end -}}
{{- end -}}
{{- range $key, $value := .table -}}
{{- if kindIs "map" $value -}}
{{- $name := include "meridian.key" $key -}}
{{- include "meridian.toml" (dict "path" (ternary (printf "%s.%s" $path $name) $name (ne $path "")) "table" $value) -}}
{{- end -}}
{{- end -}}
{{- end -}}
