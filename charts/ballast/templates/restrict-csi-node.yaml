{{- $all := include "ballast.csiValues" . | fromYaml }}
{{- /*
Every node holds the node plugin's token, and RBAC cannot limit a patch to one field. Without this policy,
one node could edit any volume, or mark it blank so that it is formatted again.
*/}}
{{- $supported := semverCompare ">=1.30-0" .Capabilities.KubeVersion.Version }}
{{- if and $all.csi.enabled $all.csi.restrictNodePlugin $supported }}
{{- $name := printf "%s-csi-node" (include "ballast.fullname" .) }}
{{- $account := include "ballast.serviceAccountName" (list . "csi-node") }}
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
      - apiGroups: [openebs.io]
        apiVersions: [v1alpha1]
        operations: [UPDATE]
        resources: [cstorvolumes]
  matchConditions:
    - name: node-plugin
      expression: >-
        request.userInfo.username == {{ printf "system:serviceaccount:%s:%s" .Release.Namespace $account | quote }}
  variables:
    - name: key
      expression: "'openebs.io/content'"
    - name: own
      expression: "[variables.key, 'openebs.io/trimmed', 'openebs.io/frozen', 'openebs.io/nfs-expanded']"
    - name: before
      expression: dyn(oldObject.metadata).?annotations.orValue({})
    - name: after
      expression: dyn(object.metadata).?annotations.orValue({})
    # A volume without the annotation counts as used.
    - name: step
      expression: >-
        [variables.before, variables.after].map(a, variables.key in a ? string(a[variables.key]) : 'used')
  validations:
    - expression: >-
        object.spec == oldObject.spec
        {{- range list "labels" "finalizers" "ownerReferences" "generateName" }}
        && dyn(object.metadata).?{{ . }} == dyn(oldObject.metadata).?{{ . }}
        {{- end }}
        && variables.before.all(k, k in variables.own || k in variables.after)
        && variables.after.all(k, k in variables.own || (k in variables.before && variables.before[k] == variables.after[k]))
      message: the CSI node plugin may change only the annotations openebs.io/content, openebs.io/trimmed, openebs.io/frozen and openebs.io/nfs-expanded
    - expression: >-
        variables.step[0] == variables.step[1] || variables.step[1] == 'used' || variables.step == ['blank', 'formatting']
      message: openebs.io/content may only move forwards, from blank to formatting to used
    # A long value would use up the space that the object has for its other annotations.
    - expression: >-
        !('openebs.io/trimmed' in variables.after) || size(string(variables.after['openebs.io/trimmed'])) <= 128
      message: openebs.io/trimmed may have at most 128 characters
    - expression: >-
        !('openebs.io/frozen' in variables.after) || size(string(variables.after['openebs.io/frozen'])) <= 1024
      message: openebs.io/frozen may have at most 1024 characters
    - expression: >-
        !('openebs.io/nfs-expanded' in variables.after) || size(string(variables.after['openebs.io/nfs-expanded'])) <= 20
      message: openebs.io/nfs-expanded may have at most 20 characters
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
