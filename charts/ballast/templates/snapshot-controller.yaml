{{- $all := include "ballast.csiValues" . | fromYaml }}
{{- $values := $all.snapshotController }}
{{- if and $all.csi.enabled $values.enabled }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "ballast.fullname" . }}-snapshot-controller
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "ballast.csiLabels" (list . "snapshot-controller") | nindent 4 }}
spec:
  replicas: 1
  selector:
    matchLabels:
      {{- include "ballast.selectorLabels" (list . "snapshot-controller") | nindent 6 }}
  template:
    metadata:
      {{- include "ballast.csiPodMetadata" (list . "snapshot-controller" $values) | nindent 6 }}
    spec:
      serviceAccountName: {{ include "ballast.serviceAccountName" (list . "snapshot-controller") }}
      automountServiceAccountToken: true
      enableServiceLinks: false
      {{- with .Values.priorityClasses.control.name }}
      priorityClassName: {{ . }}
      {{- end }}
      securityContext:
        {{- include "ballast.podSecurity" . | nindent 8 }}
      {{- include "ballast.placement" (list . "snapshot-controller" $values) | nindent 6 }}
      containers:
        - name: snapshot-controller
          image: {{ $values.image | quote }}
          imagePullPolicy: IfNotPresent
          args:
            - --leader-election
            - --leader-election-namespace={{ .Release.Namespace }}
            # The gate is on by default, and the controller would then wait for the CRDs of groups at every start.
            - --feature-gates=CSIVolumeGroupSnapshot={{ $all.csi.groupSnapshots }}
            {{- with $values.extraArgs }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          resources:
            {{- toYaml $values.resources | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            {{- include "ballast.containerSecurity" . | nindent 12 }}
{{- end }}
