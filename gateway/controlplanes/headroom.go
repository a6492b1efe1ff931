package controlplanes

import (
	"github.com/pebbledash/pebbledash/gateway/objects"
)

// headroom is how far a put may take a control plane beyond its quota, in steps. Kubernetes must write to get out of a
// full quota: it deletes most objects by first setting their deletionTimestamp, and its controllers stop without leases.
type headroom int64

const (
	noHeadroom headroom = 0
	// doubtfulHeadroom is for puts that may be needed, but that may also be what fills the quota.
	doubtfulHeadroom headroom = 1
	deletionHeadroom headroom = 2
	// renewalHeadroom leaves a step for tombstones, which are never refused.
	renewalHeadroom headroom = 4

	stepsPerQuota = 8
	// minStepBytes exceeds the size of any Kubernetes object.
	minStepBytes = 2 << 20
	// maxLeaseBytes is several times the size of a node's Lease object.
	maxLeaseBytes = 8 << 10
)

// headroomOf classifies a put. isUpdate is set if the key is known to exist.
func (m *Meter) headroomOf(key, value []byte, isUpdate bool) headroom {
	resource, _ := m.planes.ResourceOf(key)
	// Encryption hides the deletionTimestamp.
	mayBeDeletion := isUpdate && objects.IsEncrypted(value)
	switch string(resource) {
	case "leases", "masterleases", "peerserverleases":
		if len(value) > maxLeaseBytes {
			break
		}
		if isUpdate {
			return renewalHeadroom
		}
		return doubtfulHeadroom
	case "pods", "namespaces":
		if mayBeDeletion {
			return deletionHeadroom
		}
	}
	switch {
	case mayBeDeletion:
		return doubtfulHeadroom
	case objects.HasDeletionTimestamp(value):
		return deletionHeadroom
	}
	return noHeadroom
}

// fits reports whether the control plane may grow to the given size.
func (a *account) fits(bytes int64, h headroom) bool {
	quota := a.quotaBytes.Load()
	if quota == 0 || bytes <= quota {
		return true
	}
	return h != noHeadroom && bytes-max(quota, a.overrunBytes.Load()) <= int64(h)*max(quota/stepsPerQuota, minStepBytes)
}
