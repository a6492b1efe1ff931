package bytesize

import (
	"strings"

	"github.com/dustin/go-humanize"
)

// Binary formats a size as 1.5 GiB. A negative size counts as zero, here and in the other notations.
func Binary[N int64 | uint64](bytes N) string { return humanize.IBytes(uint64(max(bytes, 0))) }

// Etcd formats a size as etcdctl and etcdutl do: 1.6 GB.
func Etcd(bytes int64) string { return humanize.Bytes(uint64(max(bytes, 0))) }

// Kubernetes formats a size as kubectl does: 1.5Gi.
func Kubernetes(bytes int64) string {
	return strings.NewReplacer(" ", "", "B", "").Replace(Binary(bytes))
}
