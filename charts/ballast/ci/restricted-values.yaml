# An administrator makes accounts, roles, classes and definitions by hand; only the control plane is installed.
rbac: {create: false}
serviceAccount: {create: false, name: storage}
priorityClasses:
  create: false
  node: {name: system-node-critical}
  control: {name: ""}
crds: {apply: false}
uninstall: {force: true}
ndm: {enabled: false}
provisioner: {enabled: false}
csi: {enabled: false}
