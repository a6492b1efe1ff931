package mix

// Workload describes a cluster's objects, and what happens to them in a second.
type Workload struct {
	// Each node also has a lease.
	Nodes, Pods, Events int
	APIServers          int
	// IsEncrypted makes all values random, like those that kube-apiserver has encrypted.
	IsEncrypted bool
	// PodWriters change random pods without a schedule, each as soon as it has its last answer.
	PodWriters int

	Renewals, NodeUpdates float64
	// PodUpdates change pods that are chosen at random.
	PodUpdates float64
	// NewPods start, and as many old ones end. A pod is written six times in its life.
	NewPods float64
	// NewEvents are created, and as many expire.
	NewEvents float64
}

// OfNodes returns the workload of a cluster with the given number of nodes, at a share of its full rate.
// docs/performance.md has the origin of the numbers.
func OfNodes(nodes int, share float64) Workload {
	scale := share * float64(nodes) / 100_000
	return Workload{
		Nodes: nodes, Pods: 9 * nodes, Events: 90 * nodes, APIServers: 5,
		Renewals: 10_000 * scale, NodeUpdates: 370 * scale, NewPods: 500 * scale, NewEvents: 2500 * scale,
	}
}

// OfPods returns a cluster with the given number of pods on full nodes, in which only the nodes' leases are renewed.
func OfPods(pods int) Workload {
	const (
		podsPerNode       = 100
		secondsPerRenewal = 10
	)
	nodes := max(pods/podsPerNode, 1)
	return Workload{Nodes: nodes, Pods: pods, APIServers: 3, Renewals: float64(nodes) / secondsPerRenewal}
}

// Writes returns the writes per second, without the expiry of events.
func (w Workload) Writes() float64 {
	return w.Renewals + w.NodeUpdates + w.PodUpdates + 6*w.NewPods + w.NewEvents
}
