apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels:
    app.kubernetes.io/name: lineside
    app.kubernetes.io/instance: {{ .Release.Name }}
data:
  lineside.toml: {{ .Values.settings | quote }}
