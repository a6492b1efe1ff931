package bytesize

import (
	"fmt"
	"math"
	"strconv"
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

// Parse reads a number of bytes, or a size with a unit. 2Gi and 2GiB count in powers of 1024, and 2G and 2GB in powers
// of 1000.
func Parse(text string) (int64, error) {
	text = strings.TrimSpace(text)
	if n, err := strconv.ParseInt(text, 10, 64); err == nil && n >= 0 {
		return n, nil
	}
	hasUnit := strings.ContainsAny(strings.ToUpper(text), "KMGTPE")
	// The library would read 1,5G as 15G, and 0.5 as 0, which often means "no limit".
	n, err := humanize.ParseBytes(text)
	if err != nil || n > math.MaxInt64 || strings.Contains(text, ",") || (strings.Contains(text, ".") && (n == 0 || !hasUnit)) {
		return 0, fmt.Errorf("%q is not a size; give a number of bytes, or add a unit, as in 2Gi, 2GiB or 2G", text)
	}
	return int64(n), nil
}
