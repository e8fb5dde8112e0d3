{{- if .Values.provisioner.enabled }}
{{- $values := .Values.provisioner }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "ballast.fullname" . }}-provisioner
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "ballast.labels" . | nindent 4 }}
    app.kubernetes.io/component: provisioner
    {{- include "ballast.cstorLabels" (list "provisioner" "openebs-provisioner") | nindent 4 }}
spec:
  replicas: {{ $values.replicas }}
  selector:
    matchLabels:
      {{- include "ballast.selectorLabels" (list . "provisioner") | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "ballast.labels" . | nindent 8 }}
        app.kubernetes.io/component: provisioner
        {{- include "ballast.cstorLabels" (list "provisioner" "openebs-provisioner") | nindent 8 }}
        {{- with $values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with $values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ include "ballast.serviceAccountName" (list . "provisioner") }}
      automountServiceAccountToken: true
      enableServiceLinks: false
      {{- with .Values.priorityClasses.control.name }}
      priorityClassName: {{ . }}
      {{- end }}
      securityContext:
        {{- include "ballast.podSecurity" . | nindent 8 }}
      {{- include "ballast.placement" (list . "provisioner" $values) | nindent 6 }}
      containers:
        - name: provisioner
          image: {{ include "ballast.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [ballast]
          args:
            - provisioner
            {{- include "ballast.logArgs" . | nindent 12 }}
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
{{- end }}
