{{- $values := .Values.networkPolicy | default dict }}
{{- if $values.enabled }}
{{- $control := list }}
{{- range list "operator" "csi-controller" }}
{{- $labels := include "ballast.selectorLabels" (list $ .) | fromYaml }}
{{- $control = append $control (dict "podSelector" (dict "matchLabels" $labels)) }}
{{- end }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "ballast.fullname" . }}-pools
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "ballast.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {app: cstor-pool}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 12000}]
      from:
        - podSelector:
            matchExpressions:
              - {key: app, operator: In, values: [cstor-pool, cstor-volume-manager, ballast-backup]}
        {{- toYaml $control | nindent 8 }}
    {{- if (include "ballast.storageNetwork" . | fromYaml).subnet }}
    {{- $mode := dig "data" "mode" "" (lookup "v1" "Secret" .Release.Namespace "ballast-tls-control") | b64dec }}
    {{- if has $mode (list "off" "permissive") }}
    {{- fail "storageNetwork.subnet widens the pools' network policy; first set tls.enabled=true, and wait until TLS is required" }}
    {{- end }}
    # Pools on the host network reach those that have yet to move from the nodes' addresses.
    - ports: [{port: 12000}]
      {{- with $values.iscsiFrom }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
    - ports: [{port: 9500}]
      {{- with $values.metricsFrom }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "ballast.fullname" . }}-targets
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "ballast.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {app: cstor-volume-manager}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 7777}]
      from:
        {{- toYaml $control | nindent 8 }}
    - ports: [{port: 3260}, {port: 4420}, {port: 4421}]
      {{- with $values.iscsiFrom }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    - ports: [{port: 9500}]
      {{- with $values.metricsFrom }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
{{- if include "ballast.nfsServers" . }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "ballast.fullname" . }}-nfs
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "ballast.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {app: ballast-nfs}
  policyTypes: [Ingress]
  ingress:
    # The operator probes the clients of a silent node.
    - ports: [{port: 2050}]
      from:
        - {{ first $control | toJson }}
    # Nodes reach these from the same addresses as iSCSI.
    - ports: [{port: 2049}, {port: 2050}]
      {{- with $values.iscsiFrom }}
      from:
        {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
{{- end }}
