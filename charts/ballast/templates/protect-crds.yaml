{{- /*
Deleting a CRD deletes its objects, and the volumes then have to be adopted. The API server refuses that while a CStorPool
exists: it evaluates the policy once for each pool. Without pools, or without their CRD, the policy refuses nothing.
*/}}
{{- $supported := semverCompare ">=1.30-0" .Capabilities.KubeVersion.Version }}
{{- if and .Values.protectNamespace (not .Values.uninstall.force) $supported }}
{{- $name := printf "%s-crds" (include "ballast.fullname" .) }}
{{- $definitions := .Files.Get "files/shared-crds.yaml" }}
{{- range $path, $_ := .Files.Glob "crds/*.yaml" }}
{{- $definitions = printf "%s\n%s" $definitions ($.Files.Get $path) }}
{{- end }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
  labels:
    {{- include "ballast.labels" . | nindent 4 }}
spec:
  failurePolicy: Ignore
  paramKind:
    apiVersion: openebs.io/v1alpha1
    kind: CStorPool
  matchConstraints:
    resourceRules:
      - apiGroups: [apiextensions.k8s.io]
        apiVersions: [v1]
        operations: [DELETE]
        resources: [customresourcedefinitions]
  matchConditions:
    - name: own-definitions
      expression: >-
        oldObject.metadata.name in [
        {{- range regexFindAll "(?m)^  name: \\S+" $definitions -1 | sortAlpha | uniq }}
        {{ trimPrefix "  name: " . | squote }},
        {{- end }}
        ]
  validations:
    - expression: "false"
      message: >-
        deleting Ballast's CRDs while it has pools would orphan its volumes: run
        `helm uninstall {{ .Release.Name }} --namespace {{ .Release.Namespace }}` first, which says what else must go
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}
  labels:
    {{- include "ballast.labels" . | nindent 4 }}
spec:
  policyName: {{ $name }}
  paramRef:
    selector: {}
    parameterNotFoundAction: Allow
  validationActions: [Deny]
{{- end }}
