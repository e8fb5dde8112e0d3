{{- $all := include "ballast.csiValues" . | fromYaml }}
{{- if $all.csi.enabled }}
{{- $values := $all.csiNode }}
{{- $kubelet := clean $values.kubeletDir }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ include "ballast.fullname" . }}-csi-node
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "ballast.csiLabels" (list . "csi-node") | nindent 4 }}
spec:
  updateStrategy:
    {{- toYaml $values.updateStrategy | nindent 4 }}
  selector:
    matchLabels:
      {{- include "ballast.selectorLabels" (list . "csi-node") | nindent 6 }}
  template:
    metadata:
      {{- include "ballast.csiPodMetadata" (list . "csi-node" $values) | nindent 6 }}
    spec:
      serviceAccountName: {{ include "ballast.serviceAccountName" (list . "csi-node") }}
      automountServiceAccountToken: true
      enableServiceLinks: false
      {{- with include "ballast.storagePriority" . }}
      priorityClassName: {{ . }}
      {{- end }}
      # The plugin runs the host's iscsiadm in the namespaces of the host's iscsid.
      hostPID: true
      # The kernel's NVMe connections must outlive the pod's network too.
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      securityContext:
        runAsUser: 0
        runAsGroup: 0
      nodeSelector:
        {{- mergeOverwrite (dict "kubernetes.io/os" "linux") (default dict $values.nodeSelector) | toYaml | nindent 8 }}
      {{- with $values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with $values.affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: csi-node
          image: {{ include "ballast.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [ballast]
          args:
            - csi
            - node
            {{- include "ballast.logArgs" . | nindent 12 }}
            - --endpoint=unix:/csi/csi.sock
            - --namespace={{ .Release.Namespace }}
            - --node-name=$(NODE_NAME)
            - {{ printf "--kubelet-dir=%s" $kubelet | quote }}
            - --host-root=/host
            - "--health-listen=[::]:{{ $values.healthPort }}"
            {{- with $values.extraArgs }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          env:
            {{- include "ballast.env" . | nindent 12 }}
            {{- with include "ballast.hostMetricsEnv" (list . "csiNode") }}
            {{- . | nindent 12 }}
            {{- end }}
            {{- with $values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          resources:
            {{- toYaml $values.resources | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          # The default path is in /dev, which belongs to the host.
          terminationMessagePath: /run/termination-log
          ports:
            - {name: health, containerPort: {{ $values.healthPort }}}
          startupProbe:
            grpc: {port: {{ $values.healthPort }}}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 90
          livenessProbe:
            grpc: {port: {{ $values.healthPort }}}
            periodSeconds: 20
            timeoutSeconds: 10
            failureThreshold: 6
          securityContext:
            privileged: true
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: socket, mountPath: /csi}
            - {name: kubelet, mountPath: {{ $kubelet | quote }}, mountPropagation: Bidirectional}
            - {name: dev, mountPath: /dev}
            - {name: sys, mountPath: /sys}
            # Without propagation, this copy would keep volumes mounted after the host unmounts them.
            - {name: host, mountPath: /host, mountPropagation: HostToContainer}
      volumes:
        - name: socket
          hostPath:
            path: {{ printf "%s/plugins/cstor.csi.openebs.io" $kubelet | quote }}
            type: DirectoryOrCreate
        - name: kubelet
          hostPath: {path: {{ $kubelet | quote }}, type: Directory}
        - name: dev
          hostPath: {path: /dev, type: Directory}
        - name: sys
          hostPath: {path: /sys, type: Directory}
        - name: host
          hostPath: {path: /, type: Directory}
{{- end }}
