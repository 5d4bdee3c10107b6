apiVersion: v2
name: dfs
description: A dfs cluster, its S3 gateway and its CSI driver
version: 0.7.0
appVersion: 0.7.0
kubeVersion: ">=1.34.0-0"
