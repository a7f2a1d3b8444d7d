{{- if .Values.podMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "meridian.name" . }}
  labels: {{- merge (dict) .Values.podMonitorLabels (include "meridian.labels" . | fromYaml) | toYaml | nindent 4 }}
spec:
  # The job is `meridian`, as the alerts and the dashboards expect.
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {{- include "meridian.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      path: /metrics
      authorization:
        credentials: { name: {{ .Values.secrets.api }}, key: token }
{{- end }}
