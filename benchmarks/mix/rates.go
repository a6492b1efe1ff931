package mix

// Kind is a kind of request.
type Kind string

// The kinds of request in the simulated load. The latency of a status update includes its retry after a conflict.
const (
	Renew    Kind = "node lease"
	Update   Kind = "status update"
	Create   Kind = "pod create"
	Delete   Kind = "pod delete"
	Event    Kind = "event create"
	Get      Kind = "get"
	Revision Kind = "revision"
	Progress Kind = "progress"
	List     Kind = "list of 500"
	Grant    Kind = "lease grant"
	Count    Kind = "count"
	Health   Kind = "health"
	// Watched stands for the delivery of a watch event. Its latency runs from the scheduled time of a write until the
	// write's event arrives.
	Watched Kind = "event delivered"
)

// These request counts were observed in a real cluster of 100 nodes with three pods each. Most pods started during the
// observation.
const (
	observedNodes   = 100
	observedSeconds = 17 * 60

	observedUpdates       = 1663
	observedConflicts     = 352
	observedCreates       = 300
	observedEvents        = 1500
	observedGets          = 5108
	observedRevisionReads = 2057
	observedProgress      = 1621
	observedLists         = 303
	observedGrants        = 214

	// nodePeriod is the number of seconds between renewals of a node's lease.
	nodePeriod = 10
	// minPerSecond is the rate at which an idle kube-apiserver asks for the current revision and for watch progress.
	minPerSecond = 1
)

// rate is the frequency of one kind of request, in requests per second.
type rate struct {
	kind      Kind
	perSecond float64
}

// rates returns the request rates of a cluster with the given number of nodes.
func rates(nodes int) []rate {
	each := func(observed float64) float64 {
		return observed * float64(nodes) / observedNodes / observedSeconds
	}
	return []rate{
		{Renew, float64(nodes) / nodePeriod},
		{Update, each(observedUpdates)},
		{Create, each(observedCreates)},
		{Delete, each(observedCreates)},
		{Event, each(observedEvents)},
		{Get, each(observedGets)},
		{Revision, max(minPerSecond, each(observedRevisionReads))},
		{Progress, max(minPerSecond, each(observedProgress))},
		{List, each(observedLists)},
		{Grant, each(observedGrants)},
		{Count, 1.0 / 60},
		{Health, 0.2},
	}
}
