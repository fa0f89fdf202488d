# A template for Spark's executors and driver; see docs/guides/kubernetes-volumes.md. It passes the
# `restricted` pod security level. Because the pods use a Dataset's claim, the operator gives them a
# preferred affinity for the nodes that cache it.
apiVersion: v1
kind: Pod
spec:
  securityContext:
    runAsNonRoot: true
    runAsUser: 185 # The user of Spark's image. Remove this line on OpenShift.
    seccompProfile: { type: RuntimeDefault }
  containers:
    - name: spark
      securityContext:
        allowPrivilegeEscalation: false
        capabilities: { drop: [ALL] }
      volumeMounts:
        - { name: lake, mountPath: /lake, mountPropagation: HostToContainer }
  volumes:
    - name: lake
      persistentVolumeClaim: { claimName: lake }
