apiVersion: v1
kind: ConfigMap
metadata: {name: ledger}
data: {greeting: {{ .Values.greeting | quote }} }
---
apiVersion: v1
kind: Secret
metadata: {name: ledger}
stringData: {password: sesame}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: ledger}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: ledger}
rules: [{apiGroups: [""], resources: [nodes], verbs: [list]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: ledger}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: ledger}
subjects: [{kind: ServiceAccount, name: ledger, namespace: {{ .Release.Namespace }} }]
