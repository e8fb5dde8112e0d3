{{- $all := include "ballast.csiValues" . | fromYaml }}
{{- if $all.csi.enabled }}
{{- $values := $all.csiController }}
{{- /* Without the CRDs, the snapshotter would turn groups off and only log a warning. */}}
{{- if and $all.csi.groupSnapshots (not (.Capabilities.APIVersions.Has "groupsnapshot.storage.k8s.io/v1")) }}
{{- fail "csi.groupSnapshots needs the CRDs of groupsnapshot.storage.k8s.io/v1; install them, or pass --api-versions to helm template" }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "ballast.fullname" . }}-csi-controller
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "ballast.csiLabels" (list . "csi-controller") | nindent 4 }}
spec:
  # Each sidecar elects its own leader, so two pods could split the calls for one volume.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels:
      {{- include "ballast.selectorLabels" (list . "csi-controller") | nindent 6 }}
  template:
    metadata:
      {{- include "ballast.csiPodMetadata" (list . "csi-controller" $values) | nindent 6 }}
    spec:
      serviceAccountName: {{ include "ballast.serviceAccountName" (list . "csi-controller") }}
      automountServiceAccountToken: true
      enableServiceLinks: false
      {{- with .Values.priorityClasses.control.name }}
      priorityClassName: {{ . }}
      {{- end }}
      securityContext:
        {{- include "ballast.podSecurity" . | nindent 8 }}
      {{- include "ballast.placement" (list . "csi-controller" $values) | nindent 6 }}
      containers:
        - name: csi-controller
          image: {{ include "ballast.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [ballast]
          args:
            - csi
            - controller
            {{- include "ballast.logArgs" . | nindent 12 }}
            - --endpoint=unix:/csi/csi.sock
            - --namespace={{ .Release.Namespace }}
            - --tls-dir=/etc/ballast/tls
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
          resources:
            {{- toYaml $values.resources | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            {{- include "ballast.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: tls, mountPath: /etc/ballast/tls, readOnly: true}
        {{- range $name := list "provisioner" "attacher" "resizer" "snapshotter" }}
        {{- $sidecar := get $values $name }}
        - name: csi-{{ $name }}
          image: {{ $sidecar.image | quote }}
          imagePullPolicy: IfNotPresent
          args:
            - --csi-address=/csi/csi.sock
            - --leader-election
            - --leader-election-namespace={{ $.Release.Namespace }}
            - --timeout=150s
            - --retry-interval-max=30s
            {{- if has $name (list "provisioner" "snapshotter") }}
            - --extra-create-metadata
            {{- end }}
            {{- if eq $name "provisioner" }}
            # The driver reads allowedTopologies itself. The sidecar would refuse every node label but one.
            - --feature-gates=Topology=false
            {{- else if eq $name "resizer" }}
            # Volumes expand online, so the resizer need not watch every pod.
            - --handle-volume-inuse-error=false
            {{- else if and (eq $name "snapshotter") $all.csi.groupSnapshots }}
            - --feature-gates=CSIVolumeGroupSnapshot=true
            {{- end }}
            {{- with $sidecar.extraArgs }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          resources:
            {{- toYaml $sidecar.resources | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            {{- include "ballast.containerSecurity" $ | nindent 12 }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
        {{- end }}
        {{- if $all.csi.snapshotMetadataSecret }}
        - name: csi-snapshot-metadata
          image: {{ $values.snapshotMetadata.image | quote }}
          imagePullPolicy: IfNotPresent
          args:
            - --csi-address=/csi/csi.sock
            - --port=50051
            - --tls-cert=/etc/snapshot-metadata/tls.crt
            - --tls-key=/etc/snapshot-metadata/tls.key
            {{- with $values.snapshotMetadata.extraArgs }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          resources:
            {{- toYaml $values.snapshotMetadata.resources | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            {{- include "ballast.containerSecurity" . | nindent 12 }}
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: snapshot-metadata, mountPath: /etc/snapshot-metadata, readOnly: true}
        {{- end }}
      volumes:
        {{- with $all.csi.snapshotMetadataSecret }}
        - name: snapshot-metadata
          secret: {secretName: {{ . | quote }}}
        {{- end }}
        - name: socket
          # cluster-autoscaler does not remove a node whose pods have an emptyDir on disk.
          emptyDir: {medium: Memory}
        # The operator creates it, also when TLS is off.
        - name: tls
          secret: {secretName: ballast-tls-control}
{{- end }}
