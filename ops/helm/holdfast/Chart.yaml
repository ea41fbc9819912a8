apiVersion: v2
name: holdfast
description: "The data layer of an AI cluster: KV cache for inference, and volumes of files and objects"
type: application
version: 0.5.0
appVersion: 0.5.0
kubeVersion: ">=1.27.0-0"
dependencies:
  - {name: csi, version: "*", condition: csi.enabled}
