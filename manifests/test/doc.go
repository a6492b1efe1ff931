// Package manifests checks the files in manifests/ with the parsers of the programs that read them: Kubernetes,
// cert-manager, Prometheus, kube-apiserver, BuildKit, systemd and Pebbledash. It has only tests, and is a separate
// module, so that nothing else depends on those parsers.
//
// TestMutations puts typos into the files to verify that the checks catch them.
package manifests
