# The account with which a Spark driver manages its executors.
apiVersion: v1
kind: ServiceAccount
metadata: { name: spark }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: { name: spark }
rules:
  - apiGroups: [""]
    resources: [pods, services, configmaps]
    verbs: [get, list, watch, create, patch, delete, deletecollection]
  # Spark 4.3 admits only a job's own pods to its executors, with a policy that spark-submit creates.
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [get, create, patch, delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: spark }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: spark }
subjects: [{ kind: ServiceAccount, name: spark }]
