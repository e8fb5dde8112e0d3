{{- if .Values.ndm.enabled }}
{{- $values := .Values.ndm }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ include "ballast.fullname" . }}-ndm
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "ballast.labels" . | nindent 4 }}
    app.kubernetes.io/component: ndm
    {{- include "ballast.cstorLabels" (list "ndm" "ndm") | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "ballast.selectorLabels" (list . "ndm") | nindent 6 }}
  updateStrategy:
    {{- toYaml $values.updateStrategy | nindent 4 }}
  template:
    metadata:
      labels:
        {{- include "ballast.labels" . | nindent 8 }}
        app.kubernetes.io/component: ndm
        {{- include "ballast.cstorLabels" (list "ndm" "ndm") | nindent 8 }}
        {{- with $values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        # It reads its settings when it starts.
        checksum/config: {{ include (print $.Template.BasePath "/ndm-config.yaml") . | sha256sum }}
        {{- with $values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ include "ballast.serviceAccountName" (list . "ndm") }}
      automountServiceAccountToken: true
      enableServiceLinks: false
      {{- with .Values.priorityClasses.node.name }}
      priorityClassName: {{ . }}
      {{- end }}
      # The kernel's messages about devices that come and go are heard in the node's own network namespace only.
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      securityContext:
        runAsUser: 0
        runAsGroup: 0
      {{- with $values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with $values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with $values.affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: ndm
          image: {{ include "ballast.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [ballast]
          args:
            - ndm
            {{- include "ballast.logArgs" . | nindent 12 }}
            - --proc=/host/proc
            - --config=/etc/ballast/ndm/node-disk-manager.config
            {{- if $values.probes.enableSmartProbe }}
            - --smart
            {{- end }}
            {{- with $values.extraArgs }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          env:
            {{- include "ballast.env" . | nindent 12 }}
            {{- with include "ballast.hostMetricsEnv" (list . "ndm") }}
            {{- . | nindent 12 }}
            {{- end }}
            - name: SPARSE_FILE_DIR
              value: {{ $values.sparse.path | quote }}
            - name: SPARSE_FILE_SIZE
              value: {{ include "ballast.number" $values.sparse.size | quote }}
            - name: SPARSE_FILE_COUNT
              value: {{ include "ballast.number" $values.sparse.count | quote }}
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
          # It opens block devices, reads their labels and wipes Ballast's own: a container sees none otherwise.
          securityContext:
            privileged: true
            readOnlyRootFilesystem: true
          # Not in /dev, which is the node's.
          terminationMessagePath: /run/termination-log
          terminationMessagePolicy: FallbackToLogsOnError
          volumeMounts:
            - name: config
              mountPath: /etc/ballast/ndm
              readOnly: true
            - name: dev
              mountPath: /dev
            - name: udev
              mountPath: /run/udev
              readOnly: true
            - name: proc
              mountPath: /host/proc
              readOnly: true
            - name: sparse
              mountPath: {{ $values.sparse.path | quote }}
      volumes:
        - name: config
          configMap:
            name: {{ include "ballast.fullname" . }}-ndm-config
        - name: dev
          hostPath: {path: /dev, type: Directory}
        # Nodes without udev have none; devices are then told apart by what sysfs says.
        - name: udev
          hostPath: {path: /run/udev, type: DirectoryOrCreate}
        - name: proc
          hostPath: {path: /proc, type: Directory}
        - name: sparse
          hostPath:
            path: {{ $values.sparse.path | quote }}
            type: DirectoryOrCreate
{{- end }}
