apiVersion: v2
name: pebbledash
description: A database that kube-apiserver uses in place of etcd
type: application
version: 0.5.0
appVersion: v0.5.0
home: https://github.com/pebbledash/pebbledash
keywords: [etcd, kubernetes, storage]
