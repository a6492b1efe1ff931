package service

// These versions of etcd are reported to clients. kube-apiserver enables some features depending on ServerVersion.
const (
	MinorVersion   = "3.7"
	ServerVersion  = MinorVersion + ".5"
	ClusterVersion = MinorVersion + ".0"
	StorageVersion = MinorVersion + ".0"
)
