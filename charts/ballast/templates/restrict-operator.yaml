{{- /*
The operator moves a volume that it has filled from a temporary PVC to the real one. RBAC cannot limit a patch to
that, so without this policy the operator could give any PersistentVolume to any namespace.
*/}}
{{- $supported := semverCompare ">=1.30-0" .Capabilities.KubeVersion.Version }}
{{- if and .Values.rbac.create (include "ballast.csiValues" . | fromYaml).csi.enabled $supported }}
{{- $name := printf "%s-operator" (include "ballast.fullname" .) }}
{{- $account := include "ballast.serviceAccountName" (list . "operator") }}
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
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [persistentvolumes]
  matchConditions:
    - name: operator
      expression: >-
        request.userInfo.username == {{ printf "system:serviceaccount:%s:%s" .Release.Namespace $account | quote }}
  validations:
    - expression: >-
        has(oldObject.spec.csi) && oldObject.spec.csi.driver == 'cstor.csi.openebs.io'
        && has(oldObject.spec.claimRef) && has(object.spec.claimRef)
        && oldObject.spec.claimRef.name == 'ballast-populate-' + object.spec.claimRef.uid
        && dyn(oldObject.spec.claimRef)['namespace'] == dyn(object.spec.claimRef)['namespace']
      message: the operator may only move a volume of Ballast from a temporary PVC to the PVC that it was filled for
    - expression: >-
        object.spec.csi == oldObject.spec.csi
        {{- range list "accessModes" "capacity" "mountOptions" "nodeAffinity" "persistentVolumeReclaimPolicy" "storageClassName" "volumeAttributesClassName" }}
        && dyn(object.spec).?{{ . }} == dyn(oldObject.spec).?{{ . }}
        {{- end }}
        {{- range list "labels" "annotations" "finalizers" "ownerReferences" }}
        && dyn(object.metadata).?{{ . }} == dyn(oldObject.metadata).?{{ . }}
        {{- end }}
      message: the operator may change only spec.claimRef of a PersistentVolume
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
