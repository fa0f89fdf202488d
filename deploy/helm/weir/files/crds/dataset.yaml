apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: datasets.weir.io
spec:
  group: weir.io
  scope: Namespaced
  names: { kind: Dataset, singular: dataset, plural: datasets, categories: [weir] }
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources: { status: {} }
      additionalPrinterColumns:
        - { name: Ready, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].status' }
        - { name: Status, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].reason' }
        - { name: Size, type: string, jsonPath: .status.size }
        - { name: Cached, type: string, jsonPath: .status.cached }
        - { name: Nodes, type: integer, jsonPath: .status.nodes }
        - { name: Cluster, type: string, jsonPath: .spec.cluster, priority: 1 }
        - { name: URI, type: string, jsonPath: .spec.uri, priority: 1 }
        - { name: As-Of, type: string, jsonPath: .spec.asOf, priority: 1 }
        - { name: Age, type: date, jsonPath: .metadata.creationTimestamp }
      schema:
        openAPIV3Schema:
          description: Storage that Weir caches and offers as a PersistentVolumeClaim of the same name.
          type: object
          required: [spec]
          properties:
            metadata:
              type: object
              properties:
                # The name becomes a label.
                name: { type: string, maxLength: 63 }
            spec:
              type: object
              required: [cluster, uri]
              x-kubernetes-validations:
                # A field's own rule does not run when the field is added or removed.
                - rule: >-
                    has(self.clusterNamespace) == has(oldSelf.clusterNamespace) &&
                    has(self.owner) == has(oldSelf.owner) && has(self.asOf) == has(oldSelf.asOf)
                  message: clusterNamespace, owner and asOf cannot be changed; delete the Dataset and create it again
                # The claim's access mode is fixed.
                - rule: self.readOnly || self.immutable == oldSelf.immutable
                  message: immutable can be changed only on a Dataset with readOnly
                - rule: "!has(self.asOf) || self.uri.startsWith('s3://')"
                  message: asOf needs a versioned S3 bucket
              properties:
                cluster:
                  description: The name of the WeirCluster or Helm release.
                  type: string
                  maxLength: 53
                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                  x-kubernetes-validations:
                    - &immutable
                      rule: self == oldSelf
                      message: cannot be changed; delete the Dataset and create it again
                clusterNamespace:
                  description: The cluster's namespace, by default the Dataset's. Otherwise the cluster's datasets.namespaces must list the Dataset's namespace.
                  type: string
                  maxLength: 63
                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                  x-kubernetes-validations: [*immutable]
                uri:
                  description: The address of the storage, such as s3://bucket/prefix, or hf://owner/model@main, which implies immutable.
                  type: string
                  maxLength: 2048
                  pattern: ^(s3|gs|az|hf|https?|s?webhdfs|file)://
                  x-kubernetes-validations:
                    - *immutable
                    - rule: "!self.matches('^[a-z0-9]+://[^/]*@')"
                      message: put credentials in the Secret that secretName names
                options:
                  description: Options of the storage that are not secret, such as endpoint and region. An IAM role (roleArn, with externalId if it needs one) must be in the namespace's allowedRoles.
                  type: object
                  maxProperties: 32
                  additionalProperties: { type: string }
                  x-kubernetes-validations:
                    - rule: >-
                        !['accessKey', 'secretKey', 'sessionToken', 'accountKey', 'sasToken',
                        'serviceAccountKey', 'password', 'token', 'delegation'].exists(key, key in self)
                      message: put credentials in the Secret that secretName names
                secretName:
                  description: A Secret of type weir.io/ufs-credentials, whose keys are further options.
                  type: string
                  maxLength: 253
                  pattern: ^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$
                readOnly:
                  description: Rejects all changes to the storage.
                  type: boolean
                  default: false
                  x-kubernetes-validations: [*immutable]
                immutable:
                  description: Declares that the storage changes only before an explicit sync, so that pods can cache all its metadata. Implies readOnly.
                  type: boolean
                  default: false
                asOf:
                  description: Shows a versioned S3 bucket as it was at this time, such as 2026-03-01T14:30:00Z. Implies immutable.
                  type: string
                  format: date-time
                  maxLength: 40
                  x-kubernetes-validations: [*immutable]
                shared:
                  description: Lets other Weir users in, as far as the files' modes allow.
                  type: boolean
                  default: false
                owner:
                  description: The ids with which all pods access the files. Each namespace has its own by default. Others must be in its allowedOwners.
                  type: object
                  required: [uid, gid]
                  properties:
                    uid: { type: integer, format: int64, minimum: 1, maximum: 4294967294 }
                    gid: { type: integer, format: int64, minimum: 0, maximum: 4294967294 }
                  x-kubernetes-validations: [*immutable]
                preload:
                  description: Loads files into the cache, and again when the workers change. An empty object loads all files.
                  type: object
                  properties:
                    pattern:
                      description: A glob for paths within the Dataset, such as train/**.
                      type: string
                      minLength: 1
                      maxLength: 1024
                    bytesPerSecond:
                      description: The rate limit over all workers.
                      type: integer
                      format: int64
                      minimum: 1
                      maximum: 1000000000000
                pin:
                  description: Loads all files and prevents their eviction. An empty object allows any tier.
                  type: object
                  properties:
                    medium: { type: string, enum: [MEM, SSD, HDD] }
                cacheShare:
                  description: The Dataset's share of the cache, as quantities such as 200Gi.
                  type: object
                  properties:
                    min:
                      description: Other data does not displace this much of the Dataset.
                      x-kubernetes-int-or-string: true
                      anyOf: [{ type: integer }, { type: string }]
                      pattern: '^[0-9]+(\.[0-9]+)?([kMGTP]|[KMGTP]i)?$'
                    max:
                      description: The most that the Dataset keeps cached.
                      x-kubernetes-int-or-string: true
                      anyOf: [{ type: integer }, { type: string }]
                      pattern: '^[0-9]+(\.[0-9]+)?([kMGTP]|[KMGTP]i)?$'
                mountOptions:
                  description: The volume's FUSE options, such as defer_commits.
                  type: array
                  maxItems: 32
                  items: { type: string, maxLength: 128 }
            status:
              type: object
              properties:
                observedGeneration: { type: integer, format: int64 }
                path: { type: string, description: The Dataset's directory in Weir. }
                owner: { type: string, description: "The ids with which pods access the files, as UID:GID." }
                bytes: { type: integer, format: int64 }
                cachedBytes: { type: integer, format: int64 }
                size: { type: string }
                cached: { type: string }
                nodes: { type: integer, description: The number of nodes that cache a part. }
                mount:
                  type: object
                  properties:
                    id: { type: integer, format: int64 }
                    revision: { type: string }
                preload:
                  type: object
                  properties:
                    job: { type: integer, format: int64, description: The id in `weir data-jobs ls`. }
                    revision: { type: string }
                    finished: { type: boolean }
                    workers: { type: string }
                    interruptions: { type: integer }
                    notBeforeMs: { type: integer, format: int64 }
                conditions:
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
                      observedGeneration: { type: integer, format: int64 }
                      lastTransitionTime: { type: string, format: date-time }
