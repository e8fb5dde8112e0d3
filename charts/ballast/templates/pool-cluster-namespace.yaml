{{- /* The operator watches only its own namespace, so it could not report this mistake. */}}
{{- if semverCompare ">=1.30-0" .Capabilities.KubeVersion.Version }}
{{- $name := printf "%s-pool-cluster-namespace" (include "ballast.fullname" .) }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
  labels:
    {{- include "ballast.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [cstor.openebs.io]
        apiVersions: [v1]
        operations: [CREATE]
        resources: [cstorpoolclusters]
  validations:
    - expression: request.namespace == {{ .Release.Namespace | squote }}
      message: a CStorPoolCluster must be in the namespace {{ .Release.Namespace }}, where Ballast is installed
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}
  labels:
    {{- include "ballast.labels" . | nindent 4 }}
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
{{- end }}
