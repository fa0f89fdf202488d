apiVersion: v2
name: weir
description: A data layer between compute and storage, with its CSI driver and operator
type: application
version: 0.2.0
appVersion: 0.2.0
kubeVersion: ">=1.28.0-0"
keywords: [cache, csi, fuse, s3, storage]
