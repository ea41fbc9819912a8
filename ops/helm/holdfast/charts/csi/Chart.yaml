apiVersion: v2
name: csi
description: The CSI driver, which gives one tenant's Holdfast volumes to pods
type: application
version: 0.5.0
appVersion: 0.5.0
kubeVersion: ">=1.27.0-0"
