{{- $tlsOnly := regexMatch `(?m)^[^#\n]*\btls_only\s*=\s*true` .Values.settings }}
{{- $scheme := default (ternary "HTTPS" "HTTP" $tlsOnly) .Values.probeScheme }}
{{- $capabilities := list }}
{{- range .Values.modbusPorts }}
{{- if lt (int .) 1024 }}{{ $capabilities = list "NET_BIND_SERVICE" }}{{ end }}
{{- end }}
{{- /* The CA host has a DaemonSet of its own: no other member may create a cluster when it lacks an identity. */}}
{{- range $component := ternary (list "member") (list "ca-host" "member") (empty .Values.caHost) }}
{{- with $ }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ .Release.Name }}-{{ $component }}
  labels:
    app.kubernetes.io/name: lineside
    app.kubernetes.io/instance: {{ .Release.Name }}
spec:
  {{- if eq $component "member" }}
  minReadySeconds: {{ .Values.minReadySeconds }}
  {{- end }}
  selector:
    matchLabels:
      app.kubernetes.io/instance: {{ .Release.Name }}
      app.kubernetes.io/component: {{ $component }}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: lineside
        app.kubernetes.io/instance: {{ .Release.Name }}
        app.kubernetes.io/component: {{ $component }}
      annotations:
        checksum/settings: {{ sha256sum .Values.settings | quote }}
    spec:
      # Members, cameras and PLCs outside Kubernetes reach it at the node's address.
      hostNetwork: true
      dnsPolicy: {{ .Values.dnsPolicy }}
      automountServiceAccountToken: false
      # Its variables, such as LINESIDE_PORT for a Service called lineside, could be taken for settings.
      enableServiceLinks: false
      # Above member.drain_within (30 s).
      terminationGracePeriodSeconds: 45
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      {{- if .Values.caHost }}
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchFields:
                  - key: metadata.name
                    operator: {{ ternary "In" "NotIn" (eq $component "ca-host") }}
                    values: [{{ quote .Values.caHost }}]
      {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: lineside
          image: {{ printf "%s:%s" .Values.image.repository (default .Chart.AppVersion .Values.image.tag) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - up
            {{- if .Values.nameFromNode }}
            - --name=$(NODE_NAME)
            {{- end }}
            - --http=0.0.0.0:{{ .Values.httpPort }}
            {{- if eq $component "member" }}
            - --join-file=/etc/lineside-tokens/$(NODE_NAME)
            {{- end }}
          env:
            - name: NODE_NAME
              valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
            # The first interface may be one of Kubernetes' own.
            - name: LINESIDE__MEMBER__ADVERTISE
              valueFrom: { fieldRef: { fieldPath: status.hostIP } }
          ports:
            - { name: http, containerPort: {{ .Values.httpPort }} }
            - { name: members, containerPort: 7443, protocol: UDP }
            {{- range .Values.modbusPorts }}
            - { name: modbus-{{ . }}, containerPort: {{ . }} }
            {{- end }}
          # Ten minutes to join and to load models.
          startupProbe:
            httpGet: { path: /livez, port: http, scheme: {{ $scheme }} }
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /livez, port: http, scheme: {{ $scheme }} }
            timeoutSeconds: 5
          readinessProbe:
            httpGet: { path: /readyz, port: http, scheme: {{ $scheme }} }
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL], add: {{ toJson $capabilities }} }
          volumeMounts:
            - { name: data, mountPath: /var/lib/lineside }
            - { name: tmp, mountPath: /tmp }
            - { name: settings, mountPath: /etc/lineside, readOnly: true }
            - { name: tokens, mountPath: /etc/lineside-tokens, readOnly: true }
      volumes:
        - name: data
          # Not DirectoryOrCreate, which makes one that only root can write.
          hostPath: { path: {{ quote .Values.dataDirectory }}, type: Directory }
        - name: tmp
          emptyDir: {}
        - name: settings
          configMap: { name: {{ .Release.Name }} }
        - name: tokens
          secret: { secretName: {{ quote .Values.tokenSecret }}, optional: true }
{{- end }}
{{- end }}
