apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: weirclusters.weir.io
spec:
  group: weir.io
  scope: Namespaced
  names: { kind: WeirCluster, plural: weirclusters, singular: weircluster, categories: [weir] }
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources: { status: {} }
      additionalPrinterColumns:
        - { name: Status, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].reason' }
        - { name: Masters, type: string, jsonPath: .status.masters }
        - { name: Workers, type: string, jsonPath: .status.workers }
        - { name: Leader, type: string, jsonPath: .status.leader }
        - { name: Release, type: string, jsonPath: .status.release }
        - { name: Version, type: integer, jsonPath: .status.clusterVersion }
        - name: Upgrade
          type: string
          jsonPath: '.status.conditions[?(@.type=="Finalized")].reason'
        - { name: Backup, type: date, jsonPath: .status.lastBackupTime }
        - { name: Age, type: date, jsonPath: .metadata.creationTimestamp }
        - name: Message
          type: string
          priority: 1
          jsonPath: '.status.conditions[?(@.type=="Ready")].message'
      schema:
        openAPIV3Schema:
          description: A Weir cluster that the operator installs, upgrades and repairs.
          type: object
          properties:
            metadata:
              type: object
              properties:
                name: { type: string, maxLength: 32, pattern: "^[a-z][-a-z0-9]*$" }
            spec:
              description: The values of Weir's Helm chart, except for csi and operator, and clusterVersion.
              type: object
              default: {}
              x-kubernetes-preserve-unknown-fields: true
              properties:
                clusterVersion:
                  description: >-
                    Finalizes an upgrade to this version once all pods support it, which cannot be
                    undone. Without it, the operator finalizes no upgrade.
                  type: integer
                  minimum: 1
            status:
              type: object
              properties:
                observedGeneration: { type: integer }
                clusterId: { type: string }
                leader: { type: string, description: The pod of the leading master. }
                masters: { type: string, description: Ready and total master pods. }
                workers: { type: string, description: Ready and total worker pods. }
                release: { type: string, description: The releases of the masters and workers. }
                clusterVersion: { type: integer, description: The format in use. }
                targetVersion:
                  description: The newest format that any master or worker supports.
                  type: integer
                upgradeBlockers:
                  description: Why the upgrade to targetVersion cannot be finalized yet.
                  type: array
                  items: { type: string }
                draining:
                  description: The ids of the workers that the operator is draining.
                  type: array
                  items: { type: integer }
                lastBackupTime: { type: string, format: date-time }
                conditions:
                  description: Ready, Available, Finalized and BackedUp.
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [type]
                  items:
                    type: object
                    required: [type, status]
                    properties:
                      type: { type: string }
                      status: { type: string }
                      reason: { type: string }
                      message: { type: string }
                      observedGeneration: { type: integer }
                      lastTransitionTime: { type: string, format: date-time }
