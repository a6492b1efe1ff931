// Package corpus supplies the successive versions of real Kubernetes objects, and makes copies of them with new IDs.
//
// versions.gz was recorded with a watch on the store of a Kubernetes 1.34.3 control plane. kube-apiserver,
// kube-controller-manager and kube-scheduler were the real programs, so the encoding, the defaults and the managed fields
// are real. A script sent the patches of the kubelets and of an operator. All names, addresses and digests are invented.
// There are 359 versions of 49 pods, with 8,250 bytes on average, and some nodes, leases, events, workloads and objects of
// a custom resource.
//
// The uncompressed file is a sequence of records in the order of their revisions. A deletion has the length 0.
//
//	REVISION PUT|DELETE KEY LENGTH\n
//	LENGTH bytes\n
//
// The pods belong to only six workloads, so they are more alike than those of a real cluster. To offset that, a copy
// also gets new values for IDs that real replicas share, such as the digests of images. Timestamps stay the same.
//
// An [Object] and a [Population] are immutable, and may be used concurrently.
package corpus
