apiVersion: v2
name: cambium
description: A distributed key-value store with gRPC, Redis and HTTP interfaces
type: application
version: 0.4.0
appVersion: 0.4.0
kubeVersion: ">=1.27.0-0"
home: https://github.com/cambiumdb/cambium
