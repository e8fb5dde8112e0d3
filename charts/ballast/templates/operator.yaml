{{- $values := .Values.operator }}
{{- $tls := include "ballast.tls" . | fromYaml }}
{{- $nodes := include "ballast.nodeValues" . | fromYaml }}
{{- $network := include "ballast.storageNetwork" . | fromYaml }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "ballast.fullname" . }}-operator
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "ballast.labels" . | nindent 4 }}
    app.kubernetes.io/component: operator
    {{- include "ballast.cstorLabels" (list "apiserver" "maya-apiserver") | nindent 4 }}
spec:
  replicas: {{ $values.replicas }}
  selector:
    matchLabels:
      {{- include "ballast.selectorLabels" (list . "operator") | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "ballast.labels" . | nindent 8 }}
        app.kubernetes.io/component: operator
        {{- include "ballast.cstorLabels" (list "apiserver" "maya-apiserver") | nindent 8 }}
        {{- with $values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with $values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ include "ballast.serviceAccountName" (list . "operator") }}
      automountServiceAccountToken: true
      enableServiceLinks: false
      {{- with .Values.priorityClasses.control.name }}
      priorityClassName: {{ . }}
      {{- end }}
      securityContext:
        {{- include "ballast.podSecurity" . | nindent 8 }}
      {{- include "ballast.placement" (list . "operator" $values) | nindent 6 }}
      containers:
        - name: operator
          image: {{ include "ballast.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [ballast]
          args:
            - operator
            {{- include "ballast.logArgs" . | nindent 12 }}
            - --sparse-dir={{ .Values.ndm.sparse.path }}
            - --sparse-keep-free-percent={{ dig "keepFreePercent" 16 .Values.ndm.sparse | int64 }}
            - --tls={{ $tls.enabled }}
            - --tls-lifetime={{ int64 $tls.lifetimeSeconds }}
            - --tls-propagation={{ int64 $tls.propagationSeconds }}
            {{- with $tls.caSecret }}
            - {{ printf "--tls-ca-secret=%s" . | quote }}
            {{- end }}
            {{- with $network.subnet }}
            - {{ printf "--storage-network=%s" . | quote }}
            - --storage-network-port={{ int64 $network.firstPort }}
            {{- end }}
            - --replica-grace-period={{ int64 $values.replicaGracePeriod }}
            {{- with $values.idleTargetTimeout }}
            - --idle-target-timeout={{ int64 . }}
            {{- end }}
            - --pool-service-account={{ include "ballast.serviceAccountName" (list . "data") }}
            - --pod-failover={{ $nodes.failover }}
            - --pod-failover-grace={{ int64 $nodes.graceSeconds }}
            {{- if ne $nodes.ephemeralNodes "auto" }}
            - --ephemeral-nodes={{ $nodes.ephemeralNodes }}
            {{- end }}
            {{- if $nodes.rebalance }}
            - --rebalance
            {{- end }}
            - --over-provisioning-percent={{ int64 $nodes.overProvisioningPercent }}
            {{- with include "ballast.nfsServers" . }}
            - {{ printf "--nfs-servers=%s" . | quote }}
            {{- end }}
            {{- with include "ballast.storagePriority" . }}
            - --priority-class={{ . }}
            {{- end }}
            {{- with $values.extraArgs }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with include "ballast.metricsPorts" . }}
          {{- . | nindent 10 }}
          {{- end }}
          env:
            {{- include "ballast.env" . | nindent 12 }}
            {{- with include "ballast.metricsEnv" . }}
            {{- . | nindent 12 }}
            {{- end }}
            # For `kubectl exec ... ballast`.
            - name: BALLAST_TLS_DIR
              value: /etc/ballast/tls
            # Of the pods that it makes.
            - name: BALLAST_IMAGE
              value: {{ include "ballast.image" . }}
            - name: BALLAST_IMAGE_PULL_POLICY
              value: {{ .Values.image.pullPolicy }}
            {{- with $values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with include "ballast.probes" $values }}
          {{- . | nindent 10 }}
          {{- end }}
          {{- with $values.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          securityContext:
            {{- include "ballast.containerSecurity" . | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - {name: tls, mountPath: /etc/ballast/tls, readOnly: true}
      volumes:
        - name: tls
          secret: {secretName: ballast-tls-control, optional: true}
