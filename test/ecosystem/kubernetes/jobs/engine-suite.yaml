# The pod that runs engine-suite.ts, with its rights and volumes.
apiVersion: v1
kind: ServiceAccount
metadata: { name: suite }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: { name: suite }
rules:
  - { apiGroups: [batch], resources: [jobs], verbs: [create, list, deletecollection] }
  - { apiGroups: [""], resources: [pods], verbs: [list, delete] }
  - { apiGroups: [""], resources: [pods/eviction, resourcequotas], verbs: [create, delete] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: { name: suite }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: suite }
subjects: [{ kind: ServiceAccount, name: suite }]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: scratch }
spec: { accessModes: [ReadWriteMany], resources: { requests: { storage: 1Gi } } }
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: { name: other }
spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Gi } } }
---
apiVersion: v1
kind: Pod
metadata: { name: suite }
spec:
  serviceAccountName: suite
  securityContext: { runAsUser: 0 }
  containers:
    - name: main
      image: $IMAGE
      command: [tini, --, sleep, infinity]
      workingDir: /opt/weir
      env:
        - { name: TMPDIR, value: /scratch }
        - { name: WEIR_TEST_IMAGE, value: $IMAGE }
      volumeMounts: [{ name: scratch, mountPath: /scratch }]
  volumes:
    - { name: scratch, persistentVolumeClaim: { claimName: scratch } }
