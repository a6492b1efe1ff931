package preflight

import "time"

// The costs of a conversion, rounded up from measurements. "make kube-convert" compares the result with a real pause.
const (
	// startDuration covers the start of the processes, their agreement, and the reconnection of clients. Two election
	// timeouts come on top.
	startDuration = 3 * time.Second
	// bytesPerSecond and keyDuration describe a fast machine.
	bytesPerSecond = 60 << 20
	keyDuration    = 20 * time.Microsecond
	// readsPerImport is the time for reading and importing a database, in units of the time for reading it.
	readsPerImport = 6
)

const (
	// etcdDrainTimeout, plus two election timeouts, is how long a stopping etcd waits for the watchers of one client
	// URL to leave. It takes no new requests there meanwhile, and kube-apiserver's watchers never leave.
	etcdDrainTimeout = 5 * time.Second
	// podGracePeriod is the shortest time between a kubelet's SIGTERM and its SIGKILL.
	podGracePeriod = 2 * time.Second
	// renewDeadline is the default --leader-elect-renew-deadline of Kubernetes' programs.
	renewDeadline = 10 * time.Second
)

// Timing holds what a dry run has measured. It is zero if there was none.
type Timing struct {
	// Copy is the time for fetching etcd's database file and writing it to the member's disk.
	Copy time.Duration
	// Read is the time for reading that copy and the WAL.
	Read time.Duration
}

// EstimatePause adds the findings about the time for which clients wait.
func (r *Report) EstimatePause(s Survey, set Settings, measured Timing) {
	killed := (startDuration + 2*set.ElectionTimeout + dataDuration(s, measured)).Round(time.Second)
	waits := set.NumClientURLs
	if len(s.Members) > 1 {
		waits++ // The leader can wait as long again for a stopped member to take over.
	}
	stopped := killed + (time.Duration(waits) * (etcdDrainTimeout + 2*set.ElectionTimeout)).Round(time.Second)
	if set.IsPod {
		killed += podGracePeriod
	}
	r.Addf(OK, "time", "clients wait about %v if you kill and swap all members at once, and up to %v if etcd is stopped instead of killed; "+
		"an etcd that has users must be stopped", killed, stopped)
	if len(s.Members) > 1 {
		r.Addf(Note, "time", "if you swap one member after another, add the time from swap %d of %d to the last one",
			(len(s.Members)+1)/2, len(s.Members))
	}
	if measured == (Timing{}) && !s.IsConverted {
		r.Addf(Note, "time", "this estimate assumes a fast machine, because there was no dry run")
	}
	if killed >= renewDeadline {
		r.Addf(Note, "time", "kube-controller-manager and kube-scheduler exit after %v without a store: let them restart, or first "+
			"raise their --leader-elect-renew-deadline and --leader-elect-lease-duration above the pause", renewDeadline)
	}
}

// dataDuration returns the part of the pause that grows with the data.
func dataDuration(s Survey, measured Timing) time.Duration {
	used, file := s.sizes()
	fast := time.Duration(float64(used)/bytesPerSecond*float64(time.Second)) + time.Duration(s.Keys)*keyDuration
	// One member writes the data, and then the others copy it. They skip the free pages of etcd's file.
	writes := float64(min(len(s.Members), 2)) * float64(used) / float64(max(file, 1))
	return max(fast, readsPerImport*measured.Read+time.Duration(writes*float64(measured.Copy)))
}
