apiVersion: v2
name: dynakv
description: A replicated key-value store with leaderless and Raft keyspaces.
type: application
version: 0.2.0
appVersion: "0.2.0"
kubeVersion: ">=1.27.0-0"
